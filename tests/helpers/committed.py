"""What is wrong with a study's committed results: files, preset, and claims that are not the study's of today."""

import json
import re
from dataclasses import fields, is_dataclass
from itertools import product

from dsgd.reports.formatting import plain
from dsgd.reports.pages import paragraphs, prose

RUNS = "runs.jsonl"  # of a study that takes hours
REPORT, SUMMARY, LINK = "report.md", "summary.json", re.compile(r"!\[.*\]\((.*)\)")
ABSOLUTE = re.compile(r"(?<![\w.:/<-])/(?:home|root|tmp|work|mnt|Users|usr|var|opt|src)/")


def problems(folder, study, today, pilot, preset="standard"):
    """A sentence for each; `today` are the claims of the smoke preset, `pilot` those that the pilot's file holds."""
    if lacking := [name for name in (REPORT, SUMMARY) if not (folder / name).is_file()]:
        return [f"{' and '.join(lacking)} lacking"]
    summary = json.loads((folder / SUMMARY).read_text(encoding="utf-8"))
    name = (folder if preset == "standard" else folder.parent).name
    found = [*_of_files(folder), *unframed(folder), *_of_summary(name, summary, study, preset)]
    return [*found, *_of_claims(summary, study, today, pilot)]


def sentences_in(paragraph):
    return len(re.findall(r"[.!?](?:\s|$)", paragraph))


def unframed(folder):
    """What a report lacks of its beginning: the question, two sentences, a figure, and the line of the setting."""
    summary = json.loads((folder / SUMMARY).read_text(encoding="utf-8"))
    top = (folder / REPORT).read_text(encoding="utf-8").partition("\n\n## Verdicts\n")[0]
    opening, setting = paragraphs(summary["answer"])[0], summary.get("setting", "")
    if not 1 <= sentences_in(opening) <= 2:
        yield f"the answer begins with {sentences_in(opening)} sentences"
    if f"{prose(summary['question'])}\n\n**{prose(opening)}**\n\n## " not in top or len(LINK.findall(top)) != 1:
        yield "the question is not followed by the answer and one figure"
    if not re.fullmatch(r"Data: .+ Model: .+ Graph: .+ n: .+ Steps: .+", setting) or not top.endswith(plain(setting)):
        yield "the line of the setting is lacking"


def claims_of(rows, name="name"):
    return [(row[name], row["kind"], row["criterion"]) for row in rows]


def agree(one, other, pairs):
    """Whether two texts are equal but for words that stand for one setting of two presets."""
    words, others = (re.findall(r"\d+(?:,\d{3})+|[^\W_]+(?:\.\d+)?|\S", text) for text in (one, other))
    return len(words) == len(others) and all(a == b or (a, b) in pairs for a, b in zip(words, others, strict=True))


def pairs_of(one, other):
    """What may stand for each other in texts of two presets' settings: the values of the fields that differ."""
    found = set()
    for field in fields(one):
        a, b = getattr(one, field.name), getattr(other, field.name)
        if is_dataclass(a) and type(a) is type(b):
            found |= pairs_of(a, b)
        elif a != b:
            found |= set(product(_texts(a), _texts(b)))
    return found


def _texts(value):
    if isinstance(value, tuple | list):
        return [text for item in value for text in _texts(item)]
    return [f"{value:,}", f"{value:g}"] if isinstance(value, int | float) else [str(value)]


def _of_files(folder):
    report = (folder / REPORT).read_text(encoding="utf-8")
    there = {
        str(path.relative_to(folder)) for path in (*folder.glob("*"), *folder.glob("figures/*")) if path.is_file()
    } - {RUNS}
    wanted = {REPORT, SUMMARY, *LINK.findall(report)}
    if there != wanted:
        yield f"files that the report does not show, or shows and are not there: {sorted(there ^ wanted)}"
    for name in sorted(there):
        if found := ABSOLUTE.search((folder / name).read_text(encoding="utf-8")):
            yield f"{name} holds a path of the machine at {found.start()}"


def _of_summary(name, summary, study, preset):
    standard = study.presets[preset]
    if (summary["study"], summary["preset"]) != (name, preset):
        yield f"of study {summary['study']}, preset {summary['preset']}"
    command = f"dsgd study {name} --preset {preset} --seed {standard.seed}"
    if summary["command"] != command:
        yield f"made by {summary['command']!r}, today it would be {command!r}"
    if summary["seeds"] not in (standard.seeds, 2 * standard.seeds):
        yield f"of {summary['seeds']} seeds, the preset has {standard.seeds}"
    if not summary["seconds"] > 0:
        yield f"took {summary['seconds']} seconds"


def _of_claims(summary, study, today, pilot):
    found, pairs = claims_of(summary["claims"]), pairs_of(study.presets["smoke"], study.presets["standard"])
    for name, kind, criterion in today:
        if not any(kind == k and agree(name, n, pairs) and agree(criterion, c, pairs) for n, k, c in found):
            yield f"today's study claims {name!r} ({kind}: {criterion}), which was not judged"
    for claim in sorted(set(found) ^ set(pilot)):
        yield f"{claim[0]!r} ({claim[1]}: {claim[2]}) is in {'the results' if claim in found else 'the pilot'} alone"
