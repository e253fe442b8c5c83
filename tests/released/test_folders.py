"""One table of folder, operation and outcome over the frozen folders of all releases, which tests only copy."""

import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.released import outcomes as o

HERE = Path(__file__).parent
FROZEN = {path for path in HERE.glob("*/*/*") if path.is_dir() and "__pycache__" not in path.parts}


@dataclass(frozen=True)
class Row:
    """An operation on some folders, and its outcome.

    Args:
        releases: One release or a range, such as "0.2-0.5". The row holds for those that have one of the folders.
        folders: Names with spaces between them.
        operation: A command line in which `{}` is the folder, or a function of an `outcomes.Copy`.
        outcome: A function that asserts on the copy and the `outcomes.Attempt`.
        group: The directory of a release that has the folders.
        thorough: Releases for which only `make thorough` has time.
    """

    releases: str
    folders: str
    operation: Any
    outcome: Any
    group: str = "folders"
    thorough: str = ""

    def paths(self, name):
        return [path for path in sorted(HERE.glob(f"*/{self.group}/{name}")) if is_in(path, self.releases)]


def is_in(path, releases):
    series = [tuple(map(int, release.split("."))) for release in releases.split("-") if release]
    return bool(series) and series[0] <= tuple(map(int, path.parts[-3].split(".")[:2])) <= series[-1]


def interrupted(names):
    return " ".join(f"interrupted_{name}" for name in names.split())


ALL = "0.1-0.8"
RUNS = "own_graph plugin batch_norm table final_state all_files geometry peers plain_files clients fine_tuned fruit"
RUNS += " workers listed text estimates epochs own_loss attack gradient_time transform twins warm_start"
RUNS += " extended extending"
SWEEPS = "own_sweep grown_sweep kept methods measured benchmark"
BY_COMMAND = interrupted("attacked ad_psgd twins baseline overlapped compressed_diloco patience private stale")
BY_COMMAND += " " + interrupted("lossy_ad_psgd scaled text epochs table attack gradient_time warm_start")
BY_CODE = interrupted("own_model lazy_data plain_files peers clients registered logging listed")
BY_CODE += " " + interrupted("estimates own_loss transform")
INTERRUPTED = f"interrupted interrupted_diloco {BY_COMMAND} {BY_CODE}"
WRONG = "links loss held_out validated units units_synchronous header clients lists"
NAMED_NODES = "synchronous asynchronous budget networkx other_names thousands"

SWEEP = "run task=digits topology.n=4 batch_size=4 model.widths=[2] steps=10 seed=0,1 topology.graph=ring,complete"
TUNE = "tune task=digits n=2 batch_size=4 model.widths=[2] steps=4 dtype=float64 lr=0.1,0.2 seed=0 --widen 0"
EQUIVALENCE = "equivalence task=digits n=4 batch_size=4 model.widths=[2] steps=10 lr=0.5 dtype=float64"
EQUIVALENCE += " --seeds 2 --points 2 --examples 32"
STUDY = "study ./signs.py --preset smoke --plugin sign.py --out {}"
PLAIN_FILES = "--model net.py:Net --data data.py:load"

# The words by which a warning or a refusal names a fault, and the remedy
LOSS, POSITION, LISTS = "probabilities", "by (their )?position", "index lists"
NETWORK, WARM_START = "network's files", "pretraining=saved"


def wrong_run(release, name, fault):
    """Return the rows of a wrongly trained run, which has a finished and an interrupted folder."""
    return [
        Row(release, name, o.load_each_run, o.whole_and_warned(fault), "wrong"),
        Row(release, name, o.load_with_run, o.whole_and_warned(fault), "wrong"),
        Row(release, name, o.measure, o.refused(fault), "wrong"),
        Row(release, name, o.probe, o.refused(fault), "wrong"),
        Row(release, interrupted(name), o.resume_own_run, o.refused(fault, WARM_START), "wrong"),
        Row(release, f"{name} {interrupted(name)}", o.warm_start, o.warm_started, "wrong"),
    ]


# Runs of 0.7 on data that are read otherwise today. These were wrong, and open with a warning that names the fault.
OVERLAP, ONE_DRAW, SPELLINGS = "overlapped", "drawn only once", "spellings"
WRONG_DATA = {
    "transform": ONE_DRAW,
    "sampler": ONE_DRAW,
    "windows": OVERLAP,
    "validated": OVERLAP,
    "lags": OVERLAP,
    "spellings": SPELLINGS,
    "frame": SPELLINGS,
    "class_names": "ClassLabel",
    "refitted": "another preprocessing",
    "custom_attack": "attackers took data",
}
# These meet a refusal when they are to train on, which has these words.
DOUBTFUL_DATA = {
    "stream": "lazy=False",
    "letters": "letter_case",
    "ids": "task.without",
    "totals": "task.totals",
    "first_row": "task.header",
    "amounts": "task.categories",
    "fractions": "task.labels",
    "quotes": "task.line_breaks",
    "gaps": "labels='numbers'",
    "large_ids": "float32 rounds",
    "class_numbers": "class_to_idx",
    "validation": "the split 'validation'",
    "lists": "partition.counts",
    "edge_weights": "weights=auto",
    "node_number": "name in quotes",
    "other_names": "only in the graph: 'Roma'",
    "test_names": "only in the test data: 'Roma'",
    "speeds": "network.names",
    "round_trips": "round_trip=true",
}
# These continue with the nodes, shards and replicas that they had.
KEPT_DATA = "owners numbered_file numbered_graph capitals node_letters attack"
ALL_DATA = " ".join([*WRONG_DATA, *DOUBTFUL_DATA, KEPT_DATA, "source three other_clients"])


def data_row(folders, operation, outcome, thorough=""):
    return Row("0.7", folders, operation, outcome, "data", thorough)


# Runs of 0.7 whose settings have another default or meaning today, and those beside them whose settings have not
NEW_MEANING = "adamw adamw_cosine rmsprop evaluations epochs tokens sam_seconds budget asynchronous"
SAME_MEANING = "given_rate scheduler_steps whole_rounds step_time"
NO_INTERVAL = "scheduler_epochs scheduler_rounds"
ALL_SETTINGS = f"{NEW_MEANING} {SAME_MEANING} {NO_INTERVAL} weighted_optimum"
OF_SETTINGS = "named sizes overridden"  # sweeps


def settings_row(folders, operation, outcome, thorough=""):
    return Row("0.7", folders, operation, outcome, "settings", thorough)


# Runs of 0.7 whose loss, labels or tokens are taken otherwise today. These were wrong, and open with a warning.
OWN_LOSS = "than its own"
WRONG_LANGUAGE = {
    "auxiliary": OWN_LOSS,
    "penalty": OWN_LOSS,
    "padded": OWN_LOSS,
    "copying": "shifted",
    "probabilities": "loss did not fit",
    "wide": "another type|token_dtype",
    "cut_shard": "cut short|its header states",
    "refitted": "preprocessing",
}
# These meet a refusal when they are to train on, which has these words.
DOUBTFUL_LANGUAGE = {
    "autoencoder": "labels=",
    "shifted": "labels=",
    "same_file": "test_file",
}
KEPT_LANGUAGE = "source agreeing last_position named_loss next_token narrow rare_token long"
ALL_LANGUAGE = " ".join([*WRONG_LANGUAGE, *DOUBTFUL_LANGUAGE, KEPT_LANGUAGE, "smoothing"])


def language_row(folders, operation, outcome, thorough=""):
    return Row("0.7", folders, operation, outcome, "language", thorough)


# Runs of 0.8 with what that release stores for the first time, or differently. Each has an interrupted folder too.
OF_0_8 = "estimates epochs table clients own_loss attack gradient_time transform twins warm_start"

TABLE = [
    # Every folder gives what it has stored: history, weights, model and tables.
    Row(ALL, f"finished {RUNS} sweep {SWEEPS} study equivalence batches tuned", o.load_each_run, o.whole),
    Row("0.4-0.5", "rates", o.load_each_run, o.whole),
    Row("0.6", "interrupted", o.load_each_run, o.whole, "stacks"),
    Row(ALL, f"{INTERRUPTED} interrupted_equivalence storage", "show {}", o.shown),
    Row("0.7", "rates", "show {}", o.shown),
    Row("0.3", NAMED_NODES, "show {}", o.shown, "named_nodes"),
    Row(ALL, interrupted(WRONG), "show {}", o.shown, "wrong"),
    # Every folder has a report.
    Row(ALL, "finished sweep", o.report, o.reported),
    Row(ALL, f"{RUNS} {SWEEPS} rates storage", o.report, o.reported, thorough="0.8"),
    Row("0.1-0.6", "study equivalence", o.report, o.reported),
    Row(ALL, INTERRUPTED, o.report, o.reported, thorough=ALL),
    Row(ALL, "tuned interrupted_equivalence batches", o.report_each_run, o.each_reported, thorough=ALL),
    Row("0.7-0.8", "study", o.report_each_run, o.each_reported, thorough="0.8"),
    Row("0.6", "interrupted", o.report, o.reported, "stacks"),
    Row("0.3", f"{NAMED_NODES} sweep", o.report, o.reported, "named_nodes"),
    Row(ALL, f"{WRONG} loss_command loss_sweep", o.report, o.reported, "wrong"),
    Row(ALL, interrupted(WRONG), o.report, o.reported, "wrong", thorough=ALL),
    Row("0.5", "geometry", o.report, o.reported_with_geometry),
    # A stored configuration trains the same run.
    Row(ALL, "finished own_graph table", "run {}/config.yaml --out again", o.trained_alike),
    Row(ALL, "plugin", "run {}/config.yaml --plugin sign.py --out again", o.trained_alike),
    Row(ALL, "batch_norm", "run {}/config.yaml --plugin normalised.py --out again", o.trained_alike),
    # A run continues to the numbers that its release reached.
    Row("0.1-0.5", "interrupted", "resume {} --other-version", o.continued_in_float32),
    Row("0.6-0.8", "interrupted", "resume {}", o.continued),
    Row("0.2-0.5", "interrupted_diloco", "resume {} --other-version", o.continued_inside_a_round),
    Row("0.3-0.8", BY_COMMAND, "resume {}", o.continued),
    Row("0.3", "interrupted_own_model", o.resume_program("own_model"), o.continued),
    Row("0.4-0.5", "interrupted_own_model", o.with_old_import(o.resume_program("own_model")), o.continued),
    Row("0.4-0.5", "interrupted_own_model", o.resume_program("own_model"), o.refused("own_runs.py was edited")),
    Row("0.3-0.5", "interrupted_lazy_data", o.resume_program("lazy_data"), o.continued),
    Row("0.4-0.5", "interrupted_plain_files", f"resume {{}} {PLAIN_FILES}", o.continued),
    Row("0.5", "interrupted_plain_files", o.resume_after_new_comment, o.continued),
    Row("0.5", "interrupted_peers", "resume {} --plugin dac.py", o.continued_with_chosen_peers),
    Row("0.6", "interrupted_clients", o.resume_program("clients"), o.continued),
    Row("0.6", "interrupted_clients", o.resume_on_other_nodes, o.refused("client")),
    Row("0.6", "interrupted_registered", o.resume_registered, o.continued),
    Row("0.6", "interrupted_registered", o.resume_edited_algorithm, o.refused(r"Sign\.advance")),
    Row("0.7", "interrupted_logging", o.resume_program("logging"), o.continued_with_logged_quantities),
    Row("0.7", "interrupted_listed", o.resume_program("listed"), o.continued),
    Row("0.4-0.5", "final_state", "resume {} steps=21", o.longer),
    # The last examples as a validation set are a legitimate choice, which a folder keeps.
    Row("0.4", "held_out validated", o.load_each_run, o.whole, "wrong"),
    Row("0.4", "held_out validated", o.load_with_run, o.whole, "wrong"),
    Row("0.4", "interrupted_held_out interrupted_validated", o.resume_own_run, o.continued, "wrong"),
    Row("0.4", "interrupted_validated", "resume {}", o.continued, "wrong"),
    Row("0.4", "held_out interrupted_held_out", o.warm_start_on_same_data, o.refused("task.last=true"), "wrong"),
    # A wrongly trained run opens with a warning and gives a warm start. It neither continues nor is measured.
    *wrong_run("0.4", "loss", LOSS),
    *wrong_run("0.4", "units", NETWORK),
    *wrong_run("0.5", "clients", POSITION),
    *wrong_run("0.6", "clients", POSITION),
    *wrong_run("0.6", "lists", LISTS),
    Row("0.4", "loss_command loss_sweep", o.load_each_run, o.whole_and_warned(LOSS), "wrong"),
    Row("0.4", "loss_command", "resume {} steps=15 --model net.py:Net", o.refused(LOSS, WARM_START), "wrong"),
    Row("0.4", "loss_command", "probe {} --model net.py:Net", o.refused(LOSS), "wrong"),
    Row("0.4", "loss_sweep", o.sweep_all_seeds, o.trained_on_the_right_loss, "wrong"),
    Row("0.4", "loss_sweep", o.sweep_another_seed, o.refused("new folder"), "wrong"),
    Row("0.4", "interrupted_units", "resume {}", o.refused(NETWORK, WARM_START), "wrong"),
    Row("0.5-0.6", "interrupted_clients", "resume {}", o.refused(POSITION, WARM_START), "wrong"),
    Row("0.5-0.6", "clients", "probe {}", o.refused(POSITION), "wrong"),
    Row("0.5-0.6", "clients lists", o.load, o.has_stored_shards, "wrong"),
    Row("0.3", "asynchronous budget", o.resume_without_files, o.refused(NETWORK, WARM_START), "named_nodes"),
    Row("0.3", "asynchronous budget networkx", o.resume_named_run, o.refused(NETWORK, WARM_START), "named_nodes"),
    Row("0.3", "asynchronous networkx other_names thousands", o.warm_start, o.warm_started, "named_nodes"),
    Row("0.3", "sweep", o.load_each_run, o.whole_and_warned(NETWORK), "named_nodes"),
    Row("0.3", "sweep", o.sweep_named_runs, o.trained_on_the_right_network, "named_nodes"),
    # A misread network that did not decide the training has only given wrong seconds.
    Row("0.3", "synchronous", o.resume_without_files, o.continued_with_right_names, "named_nodes"),
    Row("0.3", "synchronous", o.resume_named_run, o.continued_with_right_names, "named_nodes"),
    Row("0.4", "units_synchronous", o.load_each_run, o.whole_and_warned("seconds"), "wrong"),
    Row("0.4", "interrupted_units_synchronous", "resume {}", o.continued_with_right_units, "wrong"),
    Row("0.4", "interrupted_units_synchronous", o.resume_own_run, o.continued_with_right_units, "wrong"),
    # A file that today's reader refuses, or reads as another graph, stops its run with the reader's error.
    Row("0.3", "other_names", "resume {}", o.refused("Peking"), "named_nodes"),
    Row("0.3", "thousands", "resume {}", o.refused("thousands"), "named_nodes"),
    Row("0.3", "links", o.load_each_run, o.whole_and_warned("thousands|absences"), "wrong"),
    Row("0.3", "interrupted_links", "resume {}", o.refused("thousands"), "wrong"),
    Row("0.4", "header", o.load_each_run, o.whole_and_warned("as an edge"), "wrong"),
    Row("0.4", "interrupted_header", "resume {}", o.refused(r"topology\.n|as an edge"), "wrong"),
    Row(ALL, "links interrupted_links header interrupted_header", o.warm_start, o.warm_started, "wrong"),
    # A run on data that are read otherwise today shows what it has trained. It continues alike, or says why not.
    data_row(ALL_DATA, o.load_with_run, o.as_trained),
    data_row(ALL_DATA, o.load_each_run, o.whole, thorough="0.7"),
    data_row(interrupted(ALL_DATA), "show {}", o.shown, thorough="0.7"),
    data_row(f"{ALL_DATA} {interrupted(ALL_DATA)}", o.report, o.reported, thorough="0.7"),
    data_row("lags spellings refitted owners numbered_file capitals attack", o.load, o.as_trained),
    *(data_row(interrupted(name), o.resume_own_run, o.refused(why, WARM_START)) for name, why in WRONG_DATA.items()),
    *(data_row(interrupted(name), o.resume_own_run, o.refused(why)) for name, why in DOUBTFUL_DATA.items()),
    data_row(interrupted(f"{KEPT_DATA} source three other_clients"), o.resume_own_run, o.continued),
    data_row(interrupted(KEPT_DATA), "resume {}", o.continued, thorough="0.7"),
    data_row(interrupted("lags spellings"), "resume {}", o.refused(WARM_START)),
    data_row(interrupted("ids"), "resume {}", o.refused("task.without")),
    data_row(interrupted("other_clients"), "resume {}", o.refused("other names")),
    data_row("ids", "probe {} --json", o.has_fourth_order, thorough="0.7"),
    data_row(" ".join([*WRONG_DATA, KEPT_DATA]), o.find_for_a_sweep, o.is_not_found),
    data_row("source", o.find_for_a_sweep, o.is_found),
    # A run keeps the learning rate, steps, evaluations and seconds that it had, and counts only as that run.
    settings_row(ALL_SETTINGS, o.load_with_run, o.as_trained),
    settings_row(f"{ALL_SETTINGS} {OF_SETTINGS}", o.load_each_run, o.whole, thorough="0.7"),
    settings_row(interrupted(ALL_SETTINGS), "show {}", o.shown, thorough="0.7"),
    settings_row(f"{ALL_SETTINGS} {interrupted(ALL_SETTINGS)} {OF_SETTINGS}", o.report, o.reported, thorough="0.7"),
    settings_row("adamw evaluations epochs tokens sam_seconds budget asynchronous", o.load, o.as_trained),
    settings_row(interrupted(f"{NEW_MEANING} {SAME_MEANING} {NO_INTERVAL}"), o.resume_own_run, o.continued),
    settings_row(interrupted("adamw_cosine evaluations epochs tokens budget asynchronous"), "resume {}", o.continued),
    settings_row("weighted_optimum", o.load_each_run, o.whole_and_warned("optimum")),
    settings_row(interrupted("weighted_optimum"), o.resume_own_run, o.refused("optimum")),
    settings_row("named", o.call("named"), o.reused_only(*SAME_MEANING.split(), "sam_seconds")),  # timed anew
    settings_row("overridden", o.resume_without_last_trial, o.has_lost_run_again),
    settings_row("sizes", o.load_runs, o.has_sizes(6, 16)),
    # A run with another loss, labels or tokens than today's shows what it has trained, and counts as no other.
    language_row(ALL_LANGUAGE.replace(" wide cut_shard", ""), o.load_with_run, o.as_trained),
    language_row(f"{ALL_LANGUAGE} tuned equivalence", o.load_each_run, o.whole, thorough="0.7"),
    language_row(f"{interrupted(ALL_LANGUAGE)} named", "show {}", o.shown, thorough="0.7"),
    language_row(f"{ALL_LANGUAGE} {interrupted(ALL_LANGUAGE)} named", o.report, o.reported, thorough="0.7"),
    language_row("tuned equivalence", o.report_each_run, o.each_reported, thorough="0.7"),
    language_row("smoothing rare_token long same_file refitted", o.load, o.as_trained),
    language_row("wide cut_shard", o.load_each_run, o.whole_and_warned("file of tokens")),
    language_row("smoothing", o.load_each_run, o.whole_and_warned("perplexity")),
    *(language_row(name, o.load_with_run, o.whole_and_warned(why)) for name, why in WRONG_LANGUAGE.items()),
    *(language_row(interrupted(name), o.resume_own_run, o.refused(why)) for name, why in WRONG_LANGUAGE.items()),
    *(language_row(interrupted(name), o.resume_own_run, o.refused(why)) for name, why in DOUBTFUL_LANGUAGE.items()),
    language_row(interrupted(KEPT_LANGUAGE), o.resume_own_run, o.continued),
    language_row(interrupted("narrow rare_token long"), "resume {}", o.continued),
    language_row("long", o.find_for_a_sweep, o.is_not_found),
    language_row("named", o.call("named"), o.reused_only("source", "agreeing", "last_position", "named_loss")),
    language_row("tuned", o.call("tune"), o.reused),
    language_row("equivalence", "show {}", o.prints_answer),
    language_row("equivalence", o.call("equivalence"), o.reused),
    # A run of 0.8 keeps its steps, learning rate, seconds, shards and classes, and continues alike.
    Row("0.8", f"{OF_0_8} extended", o.load_with_run, o.as_trained),
    Row("0.8", interrupted("estimates clients own_loss transform"), o.resume_own_run, o.continued),
    # An interrupted extension of a finished run continues too.
    Row("0.8", "extending", "resume {} steps=15", o.as_long_as_extended),
    # Sweeps, tunings and studies reuse their finished runs, and continue the others.
    Row(ALL, "sweep", "show {}", o.prints("ring", "complete")),
    Row(ALL, "sweep", o.compare_runs, o.prints("ring", "complete")),
    Row("0.2-0.5", "sweep", o.load_runs, o.has_mean_of_ring),
    Row("0.2-0.5", "sweep", f"{SWEEP} --out {{}}", o.reused),
    Row("0.3", "own_sweep", o.sweep_all_seeds, o.reused_with_means),
    Row("0.4-0.5", "own_sweep", o.with_old_import(o.sweep_all_seeds), o.reused_with_means),
    Row("0.6", "sweep", "table {}", o.prints("complete_graph")),
    Row("0.6", "sweep", o.load_runs, o.reused_by_name),
    Row("0.6", "sweep", o.call("sweep"), o.reused_by_name),
    Row("0.6", "sweep", o.sweep_another_ring, o.tells_rings_apart),
    Row("0.4-0.5", "grown_sweep", "resume {}", o.replaced_by_longer_runs),
    Row("0.4-0.5", "storage", "resume elsewhere --storage {}", o.continued_elsewhere),
    Row("0.4-0.5", "rates", o.load_runs, o.has_runs_of_all_calls),
    Row("0.5", "kept", o.load_runs, o.has_best_steps),
    Row("0.6", "interrupted", o.sweep_stacks, o.has_uninterrupted_stacks, "stacks"),
    Row("0.7", "rates", o.call("rates"), o.continued_as_a_stack),
    Row("0.4-0.5", "tuned", "runs {}", o.reused),
    Row("0.4-0.5", "tuned", f"{TUNE} --out {{}}", o.reused),
    Row("0.6", "tuned", o.resume_without_last_trial, o.has_last_trial_again),
    Row("0.7", "methods", o.load_runs, o.has_tuned_values),
    Row("0.7", "methods", o.tune_and_sweep, o.reused_with_best_values),
    Row("0.8", "sweep", o.call("sweep"), o.reused),
    Row("0.8", "measured", o.load_runs, o.has_added_metrics),
    Row("0.8", "measured", o.call("measured"), o.reused_with_added_metrics),
    Row("0.8", "tuned", o.call("tune"), o.reused_with_same_rate),
    Row("0.8", "benchmark", o.call("benchmark"), o.reused_with_same_verdict),
    Row("0.1", "study", STUDY, o.has_same_claim),
    Row("0.2-0.8", "study", STUDY, o.reused_with_same_claim),
    # An older equivalence keeps its answer and its report.
    Row("0.3-0.8", "equivalence batches", "show {}", o.prints_answer),
    Row("0.3-0.6", "equivalence", "resume {}", o.keeps_answer),
    Row("0.3-0.5", "equivalence", f"{EQUIVALENCE} --out {{}}", o.keeps_answer),
    Row("0.6", "equivalence", o.call("equivalence"), o.keeps_answer),
    Row("0.4-0.5", "interrupted_equivalence", "resume {}", o.refused("new folder")),
    Row("0.5", "equivalence", o.load_second_seed, o.has_twins),
    Row("0.7", "batches", o.call("equivalence"), o.reused_with_regularisers),
    Row("0.8", "batches", o.call("equivalence"), o.reused_with_same_values),
    # A finished run has all else that it stored, also without the user's files.
    Row(ALL, "finished", "probe {} --json", o.has_third_order),
    Row(ALL, "finished", "probe {} --step 15 --json", o.has_third_order),
    Row("0.5", "peers", o.clock_on_mobile, o.has_seconds_of_peers),
    Row("0.5", "all_files", o.load_without("{}/checkpoints"), o.has_distances_of_twins),
    Row("0.5", "all_files", "show {} --json", o.is_intact),
    Row("0.5", "all_files", o.show_each_damaged, o.names_each_file),
    Row("0.5", "all_files", o.resume_damaged, o.restored),
    Row("0.5", "plain_files", o.load_without("net.py", "data.py"), o.has_nodes),
    Row("0.5", "plain_files", o.load_moved, o.has_outputs_and_loss),
    Row("0.5", "geometry", o.load, o.has_same_geometry),
    Row("0.6", "clients", o.load, o.has_named_clients),
    Row("0.6", "own_graph", o.load, o.has_node_names),
    Row("0.6", "fine_tuned", o.load_without_source, o.has_frozen_tensors),
    Row("0.6", "fruit", o.load, o.predicts_new_rows),
    Row("0.6", "workers", "show {}", o.prints_seconds_of_workers),
    Row("0.7", "text", o.load_without("input.txt"), o.converts_characters),
    Row("0.7", "listed", o.load_listed, o.has_listed_rows),
    Row("0.3-0.7", "runs.pickle", o.unpickle, o.equal_to_new_runs),
    Row("0.8", "runs.pickle", o.unpickle, o.equal_to_default_runs),
]


def cases():
    for row in TABLE:
        operation = row.operation.split()[0] if isinstance(row.operation, str) else row.operation.__name__
        for name in row.folders.split():
            for path in row.paths(name):
                label = f"{path.relative_to(HERE)}-{operation}-{row.outcome.__name__}"
                marks = [pytest.mark.thorough] if is_in(path, row.thorough) else []
                yield pytest.param(path, row, id=label, marks=marks)


@pytest.fixture
def copy(frozen, dsgd_command, own_parts, tmp_path, monkeypatch):
    for file in filter(Path.is_file, frozen.parent.iterdir()):
        shutil.copy(file, tmp_path)
    if frozen.is_dir():
        shutil.copytree(frozen, tmp_path / frozen.name)
    if frozen.name.endswith(("refitted", "other_clients")):  # the run that they have started from
        shutil.copytree(frozen.with_name("source"), tmp_path / "source")

    if frozen.name.endswith("warm_start"):
        shutil.copytree(frozen.with_name("table"), tmp_path / "table")

    modules = [*tmp_path.glob("*.py")]
    for file in modules:
        for old, new in o.MOVED.items():
            if f"from {old} " in file.read_text("utf-8"):
                o.edit(file, f"from {old} ", f"from {new} ")
    monkeypatch.syspath_prepend(tmp_path)
    yield o.Copy(frozen, dsgd_command)
    for file in modules:
        sys.modules.pop(file.stem, None)


@pytest.mark.slow
@pytest.mark.parametrize(("frozen", "row"), [*cases()])
def test_an_operation_has_its_outcome(frozen, row, copy, capsys, request):
    if row.outcome is not o.reported or frozen.name != "finished":  # one report of each release renders its figures
        request.getfixturevalue("undrawn")
    if frozen.name == "interrupted_private" and row.outcome is o.continued:
        pytest.importorskip("opacus")
    row.outcome(copy, o.attempt(row.operation, copy, capsys))


def test_every_name_in_the_table_is_a_frozen_folder():
    assert [(row.releases, name) for row in TABLE for name in row.folders.split() if not row.paths(name)] == []


@pytest.mark.parametrize("operations", [(o.load_each_run, "show {}"), (o.report, o.report_each_run)])
def test_every_frozen_folder_has_a_row(operations):
    rows = [row for row in TABLE if row.operation in operations]
    assert {path for row in rows for name in row.folders.split() for path in row.paths(name)} == FROZEN
