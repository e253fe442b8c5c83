"""Write the table of what follows when a folder and the run at hand differ."""

from dsgd.recording.stored.comparison import Kind
from dsgd.recording.stored.policy import ACCEPT, ANEW, KEY, OTHER_VERSION, POLICY, STRICT, Purpose

WORDS = {ACCEPT: "", KEY: ANEW.value}


def table() -> str:
    """Return the list of purposes, and the policy with one column for each."""
    lines = [f"- **{purpose.name.lower()}**: {purpose.value}" for purpose in Purpose]
    rows = [["difference", *(purpose.name.lower() for purpose in Purpose)], ["---"] * (1 + len(Purpose))]
    for kind in Kind:
        rows.append([kind.value, *(_cell(kind, purpose) for purpose in Purpose)])
    return "\n".join([*lines, "", *(f"| {' | '.join(row)} |" for row in rows)])


def _cell(kind: Kind, purpose: Purpose) -> str:
    action = POLICY[purpose][kind]
    word = WORDS.get(action, action.value)
    for mark, overrides in (("¹", OTHER_VERSION), ("²", STRICT)):
        if purpose is Purpose.CONTINUE and word and overrides.get(kind, action) is not action:
            word += mark
    return word
