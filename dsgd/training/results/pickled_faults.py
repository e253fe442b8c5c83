"""Find the faults of a result that an earlier release has pickled. It has no folder that could tell them."""

from dsgd.checks.module_check import undone_activation
from dsgd.data import IndexLists
from dsgd.data.derived.source_rows import is_renumbered
from dsgd.data.overlap import WITHOUT_OVERLAP
from dsgd.learning_task.task import divides_data
from dsgd.settings.node_names import client_order, clients_of, data_orders
from dsgd.training.run import Run
from topologies.node_names import names_of


def fault_of_pickle(run: Run) -> str:
    """Name the fault in the training of a pickled result that does not record one; empty if it has none."""
    if _has_other_shards(run):
        return "its nodes had other examples than dsgd gives them now"
    if "_has_sampling_rule" in vars(run).get("_lacking_marks", ()) and undone_activation(run):  # dsgd 0.4 or earlier
        return "the loss took the model's probabilities for logits"
    if "_sorts_numbers" in vars(run).get("_lacking_marks", ()):  # dsgd 0.7 or earlier
        if run.forgers and divides_data(run.task, run.n):
            return "attackers took data from the honest nodes"
        if WITHOUT_OVERLAP in run.task.data.load().description.notes:
            return "held-out rows overlapped the training rows"
    return ""


def _has_other_shards(run: Run) -> bool:
    """Return True if the release that pickled a run gave its nodes other examples than they get today.

    dsgd 0.5 placed all clients by position, and 0.6 did so unless all names agreed. Both let index lists count the
    examples that they had selected. Later releases marked the task of such a run.
    """
    lacking, marks = vars(run).get("_lacking_marks", ()), getattr(run.task, "__dict__", {})
    if "_matches_clients" in lacking or marks.get("_by_position"):
        has_moved = any(data_orders(run))
    elif "_pairs_names" in lacking or marks.get("_all_or_none"):
        names = {*names_of(run.topology)}
        has_moved = bool(client_order(run)) and bool(names) and names != {*clients_of(run)}
    else:
        has_moved = False
    counts_examples = "_pairs_names" in lacking or marks.get("_counts_examples")
    if counts_examples and isinstance(run.task.partition, IndexLists):
        return has_moved or is_renumbered(run.task.data.load())
    return has_moved
