"""Pilots: the runs on which a study's criteria were set, which its report discloses."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from dsgd.declarations import declared
from dsgd.errors import InputError
from dsgd.storage.files import json_in
from dsgd.study.discovery import StudyTraits, study_name

if TYPE_CHECKING:
    from dsgd.study.discovery import Study


def pilot_notes(study: Study, command: str) -> list[str]:
    """Return sentences on the pilot in `pilots/NAME.json` beside the study's file; none if `command` is the pilot's.

    Raises:
        ValueError: The file is damaged.
    """
    file = Path(declared(StudyTraits, study).__file__ or "").parent / "pilots" / f"{study_name(study)}.json"
    if not file.is_file():
        return []
    pilot = json_in(file)
    try:
        if pilot["command"] == command:
            return []
        verdicts = [claim["verdict"] for claim in pilot["claims"] if claim["kind"] == "claim"]
        found = f"{verdicts.count('supported')} of {len(verdicts)} claims were supported"
        return [
            f"The criteria were set on a pilot, in which {found}: {pilot['command']}",
            *([pilot["note"]] if "note" in pilot else []),
        ]
    except (KeyError, TypeError) as error:
        raise InputError(f"{file}: got a pilot without {error}; expected command and claims") from None
