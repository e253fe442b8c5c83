"""The kinds of run for which an earlier release computed wrong numbers. Sweeps train these runs again."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path

import numpy as np

from dsgd.algorithms.outer_step import Slowmo
from dsgd.algorithms.traits import is_built_in
from dsgd.data import DataSource, EmergingClasses, InputNoise, Regression, Validated, ValidatedOn
from dsgd.data.adapters.custom import Own as OwnData
from dsgd.data.adapters.frame_sources import OWN_VALIDATION
from dsgd.data.conversion.class_labels import MATCHED
from dsgd.data.conversion.padding import NO_ID
from dsgd.data.conversion.token_labels import SHIFTED_UNASKED
from dsgd.data.derived.source_rows import is_renumbered
from dsgd.data.files.table_examples import Rows
from dsgd.data.partition import IndexLists
from dsgd.data.representatives import source_of
from dsgd.declarations import declared
from dsgd.ensemble.kernels.criteria import IGNORED
from dsgd.ensemble.process_state import filtered_warnings
from dsgd.gossip.links import Table, Together
from dsgd.metrics.metric import MetricTraits
from dsgd.metrics.perplexity import Perplexity
from dsgd.models.model import ModelTraits, is_users
from dsgd.models.sim_bn import SimBn
from dsgd.storage.weight_files import read_weight_file
from dsgd.training.node_names import matches_all_or_none
from dsgd.training.recipe.learning_rates import Constant
from dsgd.training.recipe.pretraining import Saved
from dsgd.training.run import Run
from dsgd.training.settings.named_network import on_graph
from dsgd.training.settings.problems import REFUSALS
from dsgd.training.task import counts_examples
from dsgd.training.validation.module_check import replaces_loss
from dsgd.training.validation.warm_start import staying_local
from topologies import Mean, Schedule
from topologies.networks import AS_IN_0_4, Custom
from topologies.schedules import gossips

# Folders record the names of corrections, so their wording must not change.
GOSSIP_ROUNDED, INDEX_LISTS = "gossip is not rounded", "index lists mean a table's rows"
LABELS_SHIFTED, MASK_GIVEN = "labels that are the input tokens are shifted", "a column of tokens has its mask"
LOCAL_STABILITY = "local parameters have no stability prediction"
FLOAT64_DATA = "float64 runs keep float64 data"
OWN_LOSS = "a model's own loss is the judge"
WARM_START = "a warm start takes the saved run's model"
USER_ROWS = "index lists mean the user's rows"
PAIRED_NAMES = "a client has the node of its name even if other names differ"
CLASS_NAMES = "classes are matched by name"
VALIDATION_SPLIT = "a validation split is treated as the test split is"
UNITS_READ, NAMED_NODES = "units in headers are read", "nodes are matched by name"
# Raise the number when a change makes all runs' numbers others, so that studies and sweeps train their runs again
# instead of taking finished ones. tests/training/test_numerics.py says when.
NUMERICS = "numerics 1"
# What earlier releases did, for the user, by the row of `corrections`
FAULTS_OF_0_2 = {
    "own algorithms are trained alone": "an algorithm of your own could take shortcuts that do not hold for it",
    "bytes are those sent": "bytes_sent did not count what is sent",
    GOSSIP_ROUNDED: "precision=tf32 rounded the gossip on a GPU",
    "modules are checked": "some modules of your own did not train as in PyTorch",
    "twins take gradients by replica": "twins lacked the replicas' dropout masks, batch statistics and clipping",
    "a round has its mean rate": "slowmo did not divide by a round's mean learning rate",
    "perplexity weighs tokens": "perplexity did not weigh padded texts by their tokens",
    INDEX_LISTS: "index_lists did not mean the rows of the table's file",
    LABELS_SHIFTED: "Hugging Face's labels of a language model were not shifted",
    MASK_GIVEN: "with x='input_ids' a model did not get the attention mask",
}
FAULTS = FAULTS_OF_0_2 | {
    LOCAL_STABILITY: "stability_edge predicted a limit as if local parameters were mixed",
    FLOAT64_DATA: "dtype=float64 rounded the data to float32",
    OWN_LOSS: "the model trained on another loss than its own",
    WARM_START: "pretraining=saved began from the plain mean of the replicas, which was not the saved run's model",
    CLASS_NAMES: "classes were matched by the numbers of their ClassLabel, not by its names",
    VALIDATION_SPLIT: "the validation split was ignored, or not transformed as the test split was",
}
# The corrections that folders did not yet record, by the first release that had them. No row is added.
UNRECORDED = {
    "0.1": {"numerics 1"},
    "0.3": {*FAULTS_OF_0_2},
    "0.4": {LOCAL_STABILITY, FLOAT64_DATA, OWN_LOSS, NAMED_NODES},
    "0.5": {UNITS_READ},
    "0.6": {WARM_START},
    "0.7": {CLASS_NAMES, VALIDATION_SPLIT},
}


def unrecorded_corrections(release: str) -> set[str]:
    """Return the corrections that a release had without recording them; all of these for an unknown release."""
    series = ".".join(release.split(".")[:2])
    earlier = (names for first, names in UNRECORDED.items() if series not in ("0.2", *UNRECORDED) or first <= series)
    return set().union(*earlier)


def faults(run: Run, had: Collection[str]) -> dict[str, str]:
    """Return what went wrong in runs of this kind that `had` only some corrections, by the name of each other one."""
    lacking = FAULTS.keys() - had
    if not lacking:
        return {}
    is_recent = lacking <= {WARM_START, CLASS_NAMES, VALIDATION_SPLIT}  # the other corrections build modules
    rows = chain(_of_warm_start(run), data_corrections(run)) if is_recent else corrections(run)
    return {name: FAULTS[name] for name in rows if name in lacking}


def corrections(run: Run) -> Iterator[str]:
    """Yield the corrections that change this run's result."""
    traits = run.algorithm_traits
    if not is_built_in(type(run.scheme)):
        yield "own algorithms are trained alone"
    if traits.by_edges or (traits.all_reduces and isinstance(gossips(run.schedule, run.steps)[1](0), Mean)):
        yield "bytes are those sent"
    if run.precision == "tf32":
        yield GOSSIP_ROUNDED
    if is_users(run.model):
        yield "modules are checked"
    normalises = declared(ModelTraits, run.model).least_batch_size > 1 or isinstance(run.model, SimBn)
    if run.twins and (run.clip_norm or normalises or is_users(run.model) or not is_built_in(type(run.loss))):
        yield "twins take gradients by replica"
    if isinstance(run.scheme, Slowmo) and not isinstance(run.learning_rate, Constant):
        yield "a round has its mean rate"
    if any(isinstance(metric, Perplexity) for metric in run.metrics) and (run.task.data.load().test.y == IGNORED).any():
        yield "perplexity weighs tokens"
    if (
        isinstance(run.task.partition, IndexLists)
        and isinstance(train := run.task.data.load().train, Rows)
        and train.rows is not None
    ):
        yield INDEX_LISTS
    if isinstance(run.task.data, OwnData):
        data = run.task.data.load()
        if SHIFTED_UNASKED in data.description.notes:
            yield LABELS_SHIFTED
        if data.pad_id not in (None, NO_ID) and not data.tokens and is_users(run.model):
            yield MASK_GIVEN
    if run.local_parameters and any(declared(MetricTraits, metric).reads_rule for metric in run.metrics):
        yield LOCAL_STABILITY
    if run.dtype == "float64" and run.task.data.load().float64_digest:
        yield FLOAT64_DATA
    if replaces_loss(run):
        yield OWN_LOSS
    if run.network_decides and misread_by_0_4(run.network, run.topology):
        yield UNITS_READ
    if run.network_decides and reads_differently(run.network, run.topology):
        yield NAMED_NODES  # not in FAULTS: an upgrade warns whenever such a folder is read
    yield from _of_warm_start(run)
    yield from data_corrections(run)
    if has_renumbered_lists(run):
        yield USER_ROWS  # not in FAULTS either


def recorded_corrections(run: Run) -> list[str]:
    """Return the corrections that a new folder records, so that it differs from one that lacks them."""
    names = [NUMERICS, *FAULTS, UNITS_READ, NAMED_NODES]
    if not counts_examples(run.task):
        names.append(USER_ROWS)
    if not matches_all_or_none(run.task):
        names.append(PAIRED_NAMES)
    return names


def data_corrections(run: Run) -> Iterator[str]:
    """Yield the corrections since 0.6.0 that change a run's data."""
    try:
        data = run.task.data.load()
    except OSError, ValueError:  # missing data are reported where they are needed
        return
    if MATCHED in data.description.notes:
        yield CLASS_NAMES
    if data.validation is not None and _has_corrected_validation(run.task.data):
        yield VALIDATION_SPLIT


def _has_corrected_validation(source: DataSource) -> bool:
    """Return True if the validation split of these data is a reader's, or passes a wrapper that changes examples."""
    if isinstance(source, Validated | ValidatedOn):
        return False
    if isinstance(source, InputNoise | EmergingClasses) or (isinstance(source, Regression) and source.standardise):
        return True
    if hasattr(source_of(source), "load"):
        return _has_corrected_validation(source_of(source))
    return OWN_VALIDATION in source.load().description.notes


def has_renumbered_lists(run: Run) -> bool:
    """Return True if a run's index lists mean other examples than they did in dsgd 0.6."""
    if isinstance(run.task.partition, IndexLists) and not counts_examples(run.task):
        with suppress(OSError, ValueError):  # missing data are reported where they are needed
            return is_renumbered(run.task.data.load())
    return False


def _of_warm_start(run: Run) -> Iterator[str]:
    """Yield what decides a warm start beside the bytes of its file, which are all that dsgd 0.5 read."""
    if not isinstance(run.pretraining, Saved):
        return
    try:
        file = read_weight_file(Path(run.pretraining.path), verify=False)
    except OSError, ValueError:  # the start itself reports it
        return
    if not file.record.inferred:
        yield f"the saved model is {file.digest()}"
    elif run.starts == "same" and (staying_local(run, file) or not file.is_plain_mean()):
        yield WARM_START


def reads_differently(part: object, graph: Schedule) -> bool:
    """Return True for a network or links whose files dsgd 0.3 has read in another way, or could not read."""
    if isinstance(part, Together):
        return any(reads_differently(one, graph) for one in part.parts)
    if not isinstance(part, Custom | Table) or not part.reads_nodes:
        return False
    return numbers_on(part, graph) != numbers_on(replace(part, legacy=True), graph)


def misread_by_0_4(part: object, graph: Schedule) -> bool:
    """Return True for a network in whose files dsgd 0.4 has found other numbers."""
    if not isinstance(part, Custom) or not part.reads_nodes or part.legacy:
        return False
    return numbers_on(replace(part, legacy=AS_IN_0_4), graph) not in (None, numbers_on(part, graph))


def numbers_on(part: Custom | Table, graph: Schedule, clients: Sequence[str] = ()) -> bytes | None:
    """Return the numbers that a network or a churn table has on a graph; None if it refuses its files."""
    try:
        with filtered_warnings("ignore"):
            if isinstance(part, Table):
                return on_graph(part, graph, clients).rows().tobytes()
            speeds = replace(on_graph(part, graph, clients).speeds(graph.n), gaps=())
            return b"".join(np.asarray(one).tobytes() for one in vars(speeds).values())
    except REFUSALS:
        return None
