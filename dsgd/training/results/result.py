"""The outcome of a run: its replicas and measurements, and what can be asked of them afterwards."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from html import escape
from numbers import Integral
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast
from warnings import warn

from dsgd._pickles import restore_fields
from dsgd.data.changes import files_of
from dsgd.data.preprocessing import Preprocessing
from dsgd.diagnosis import diagnose, diagnose_folder
from dsgd.ensemble.ledger import Ledger
from dsgd.errors import InputError, bad_value
from dsgd.glossary import attribute_hint
from dsgd.metrics import Equivalence, Explained, Metric
from dsgd.result_columns import FULL_EPSILON, MAIN_COLUMNS, OWN_TEST_COLUMNS, RESULT_COLUMNS, UNITS, main_columns
from dsgd.settings.best import criterion_of
from dsgd.settings.node_names import finished_node_names, node_label
from dsgd.settings.problems import check_keywords
from dsgd.settings.registry import name_of
from dsgd.settings.spec import steps_per
from dsgd.stepping.modifiers import privacy
from dsgd.storage.model_record import ModelRecord
from dsgd.storage.node_file import read_node_data
from dsgd.targets import SECONDS, Arrival, target_of
from dsgd.training.results.finished_run import current_device, measure_saved, probe_saved
from dsgd.training.results.mixing_matrix import mixing_matrix_of, mixing_run_in
from dsgd.training.results.nodes import Nodes, has_scores, node_data_of, nodes_of
from dsgd.training.results.pickled_faults import fault_of_pickle
from dsgd.training.results.preprocessing_file import load_preprocessing
from dsgd.training.results.sized_module import Sizes, try_sized_module, with_leaves
from dsgd.training.results.trained_model import check_replica, finished_snapshot, trained_module
from dsgd.training.run import Run
from topologies.node_names import index_or_name, node_index
from topologies.shards import weighs_shards

if TYPE_CHECKING:
    import numpy as np
    import pandas as pd  # type: ignore[import-untyped]  # its types are another package
    import torch
    from torch import Tensor, nn

    from dsgd.analysis.figure import Plotted
    from dsgd.analysis.per_node import NodeHistories
    from dsgd.analysis.selections import Selection

MOST_NODES = 10  # that a printed result lists
INTERNAL = {"internal": True}  # fields that the API reference leaves out


@dataclass(frozen=True, repr=False)
class Best:
    """The replicas at a run's best evaluation, which `Result.best` returns.

    The setting `keep_best` names the column to compare. Of equal values, the earliest counts.

    Attributes:
        step: The number of steps taken until that evaluation.
        row: The metrics of that evaluation. Its `epsilon` does not cover the choice of the step, so report
            `Result.full_length_epsilon`.
        params: The replicas' parameters and changing buffers by name, tensors (n, ...) on the CPU.
        run: The run; None if it is unknown.

    >>> import dsgd
    >>> data = dsgd.data.with_validation(dsgd.data.Digits(), 200)
    >>> best = dsgd.train(task=data, n=4, steps=4, measure_every=2, keep_best="validation_loss_mean_model").best
    >>> model, accuracy = best.model(), best.row["test_accuracy_mean_model"]
    """

    step: int
    row: dict[str, Any]
    params: dict[str, Tensor]
    run: Run | None = None
    model_record: ModelRecord | None = field(default=None, compare=False, metadata=INTERNAL)
    result: Result | None = field(default=None, compare=False, metadata=INTERNAL)

    def model(self, replica: int | str | None = None) -> Any:  # the user's class, whose attributes `nn.Module` hides
        """Return the model of this step as a PyTorch module in evaluation mode.

        Args:
            replica: A replica's index, or its node's name. The default is the averaged model of the honest replicas.
        """
        result = self.result or Result(self.params, [], 0.0, "", run=_known(self.run), model_record=self.model_record)
        return result._module(self.params, replica, self.step)

    def __repr__(self) -> str:
        criterion = criterion_of(self.run.keep_best) if self.run else None
        value = criterion and self.row.get(criterion.column)
        return f"Best(step {self.step}{f': {criterion.column} {value:.4g}' if criterion and value is not None else ''})"


def _known(run: Run | None) -> Run:
    if run is None:
        raise InputError("run: missing; expected dsgd.load(folder, run), as the folder names a custom model")
    return run


@dataclass(frozen=True, repr=False)
class Result:
    """The trained replicas and the evaluations of a run, which `dsgd.train` and `dsgd.load` return.

    A printed result shows the last evaluation, or with `keep_best` the best one.

    Attributes:
        history: One dict of metrics per evaluation, with its `step`.
        params: The replicas' parameters by name, tensors of shape (n, ...), with buffers that training changes, such as
            running statistics. The parameters are in the module's order, and the buffers follow.
        twin_params: The twins' parameters (1, ...) on the CPU, named `TWIN/params/NAME`, and their flattened buffers
            `TWIN/statistics`. Empty if the folder lacks them.
        run: The run; None for a folder that was loaded without its custom code.
        folder: The folder from which the result was read, if any.
        seconds: The real training time. Simulated wall-clock time is the column `simulated_seconds` of `history`.
        fault: The mistake in the training of a stored run that dsgd has corrected since; empty if there is none.
        stopped_early: The reason why the run ended before its last step; empty if it did not.
        data: One line that describes the data: rows, inputs, classes and shards. Empty if the folder lacks it.
        data_sha256: The hash of the dataset.
        execution: The execution path in words: how many replicas pass through the module at once (see the setting
            `fusion`), or why dsgd does not fuse them. Empty if the folder lacks it.
        kernels: How gradients were computed: `plain` by the module itself as in a PyTorch loop, `in_turn` by copies of
            it for one replica after another, `vmapped` for fused blocks of replicas. Any other name is a kernel that
            computes all replicas' gradients at once.
        check: The comparison of a custom module with a plain PyTorch loop, summarized in its `sentence`; else None.
        places: The number of workers at the end.
        bytes_crossed: The bytes sent between workers; 0 for a run in one process.
        dropped: The number of messages that missed `backend.straggler_timeout`.
        traffic: The messages of each step, which `dsgd.clock` reads; None if the folder lacks them.

    >>> import dsgd
    >>> result = dsgd.train(task="digits", topology="ring", n=4, steps=4, measure_every=2)
    >>> [row["step"] for row in result.history]
    [0, 2, 4]
    >>> averaged, first = result.model(), result.model(replica=0)
    >>> figure = result.plot("train_loss", "test_accuracy")
    >>> frame = result.to_dataframe()  # doctest: +SKIP
    """

    params: dict[str, Tensor]
    history: list[dict[str, Any]]
    seconds: float
    data_sha256: str
    bytes_crossed: int = 0
    dropped: int = 0
    places: int = 1
    run: Run = None  # type: ignore[assignment]  # rarely None, so users need not narrow it
    kernels: str = ""
    check: dict[str, Any] | None = None
    data: str = ""
    best_step: int | None = None
    best_params: dict[str, Tensor] = field(default_factory=dict)
    traffic: Ledger | None = None
    folder: Path | None = field(default=None, compare=False)
    stopped_early: str = ""
    execution: str = ""
    twin_params: dict[str, Tensor] = field(default_factory=dict)
    model_record: ModelRecord | None = field(default=None, compare=False, metadata=INTERNAL)
    sizes: Sizes | None = field(default=None, compare=False, metadata=INTERNAL)  # as the folder records them
    read_run: Callable[..., Run] | None = field(default=None, compare=False, metadata=INTERNAL)  # see `partial_run`
    fault: str = ""
    worker_times: tuple[dict[str, Any], ...] = field(default=(), compare=False, metadata=INTERNAL)  # summary.json's

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if hint := attribute_hint("result", name):
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{hint}")
            return object.__getattribute__(self, name)  # raises the usual error

    __setstate__ = restore_fields

    @property
    def best(self) -> Best | Any:  # with None in place of Any, every use would need a check
        """Return the step, the metrics and the models of the best evaluation; None without `keep_best`."""
        if self.best_step is None:
            return None
        row = next((row for row in self.history if row["step"] == self.best_step), {})
        return Best(self.best_step, row, self.best_params, self.run, self.model_record, self)

    @property
    def full_length_epsilon(self) -> float | None:
        """Return the epsilon of all planned steps; None without differential privacy.

        Report it for a model that `keep_best` or early stopping has chosen. If the folder lacks it, it is computed.
        """
        selection = self._selection()
        if selection.private and selection.epsilon is None:
            return privacy.full_length_epsilon(self._on_its_data())
        return selection.epsilon

    @property
    def warnings(self) -> list[str]:
        """Return a sentence with the likely remedy if the loss rose or stalled, and one if the replicas flew apart."""
        if (run := self.run) is None:
            return [*map(str, diagnose_folder(self.history, self.folder))]
        config = {
            "algorithm": run.algorithm if isinstance(run.algorithm, str) else name_of(run.algorithm),
            "attack": name_of(run.attack),
            "local_steps": run.local_steps,
            "local_parameters": run.local_parameters,
            "pretraining": name_of(run.pretraining),
        }
        return [*map(str, diagnose(self.history, config))]

    def model(self, replica: int | str | None = None) -> Any:  # the user's class, whose attributes `nn.Module` hides
        """Return the trained model as a PyTorch module in evaluation mode, on the device of `params`.

        Args:
            replica: A replica's index, or its node's name. The default is the averaged model of the honest replicas.
        """
        return self._module(self.params, replica, self._steps())

    def _module(self, leaves: Mapping[str, Tensor], replica: int | str | None, step: int) -> nn.Module:
        """Return a model of the leaves after `step` steps. Read the data only if the model cannot do without them."""
        run = self._run_for_models()
        if replica is not None:
            if not isinstance(replica, str) and (got := index_or_name([str(replica)], self._node_names)):
                warnings.warn(f"replica: got {got}; a number is an index, and '{replica}' a name", stacklevel=3)
            replica = node_index("replica", replica, self._node_names)
        check_replica(run, replica)
        module = None if "Python state" in str(self.check) else self._blank_module(run, leaves)
        if module is not None:
            module = with_leaves(module, run, leaves, replica, step, self.model_record)
        if module is not None:
            return module
        return trained_module(self._run_with_examples(), leaves, replica, step, self.model_record)

    def _blank_module(self, run: Run, leaves: Mapping[str, Tensor]) -> nn.Module | None:
        """Return a new module for the leaves; None if the data build it."""
        if self.sizes and self.check and self.kernels == "plain":
            with suppress(OSError, ValueError):
                self._run_with_examples()
                return None  # copies of such a module may call the original, which only a pass over examples shows
        return try_sized_module(run, leaves.keys(), self.model_record, self.sizes)

    def _run_for_models(self) -> Run:
        return self._known_run()

    def _run_with_examples(self) -> Run:
        """Return the run whose data build its model. Without recorded sizes, any data of the same sizes must do."""
        return self._on_its_data() if self.sizes else self._known_run()

    @cached_property
    def _node_names(self) -> tuple[str, ...]:
        return finished_node_names(self.folder, self.run)

    @cached_property
    def nodes(self) -> Nodes:
        """Return each node's final accuracy and loss, the indices of its training examples, and its class counts.

        A run's folder has all of these, so they need neither your model nor your data. If the run has not evaluated
        its replicas, they are evaluated now.
        """
        steps = self._steps()
        data = read_node_data(self.folder) if self.folder else None
        if data is None:
            run = self._as_trained()
            data = node_data_of(run, run.task.data.load(), self.params, steps)

        row = next((row for row in self.history if row["step"] == steps), {})
        if not has_scores(row):
            try:
                row = self.measure("accuracy", train_examples=1)
            except InputError as error:
                warn(f"nodes: accuracy and loss are NaN where the run has not measured them ({error})", stacklevel=3)
        return nodes_of(data, row, self._node_names)

    @cached_property
    def preprocessing(self) -> Preprocessing:
        """Return the preprocessing of the data: `inputs(rows)` encodes new raw rows, and `labels(outputs)` decodes.

        A run's folder records it. Without that record it is computed from the data, which must be unchanged.
        """
        return load_preprocessing(self.folder, self.data_sha256, self._on_its_data)

    def mixing_matrix(self, step: int = 0) -> np.ndarray:
        """Return the mixing matrix W (n, n) of a step: node i gave the weight W[i, j] to the message of node j.

        W includes link failures, churn, and repeated or partial gossip. In a local step, W is the identity.

        Args:
            step: The step, counted from 0.

        Raises:
            ValueError: The run has no such step, or no known matrix describes its gossip, as with robust aggregation.

        >>> import dsgd
        >>> dsgd.train(topology="complete", n=2, steps=1).mixing_matrix(0).tolist()
        [[0.5, 0.5], [0.5, 0.5]]
        """
        if not isinstance(step, Integral) or not 0 <= step < self._steps():
            raise bad_value("step", step, f"a whole number from 0 to {self._steps() - 1}")
        if self.dropped:
            got = f"{self.dropped} late messages, whose steps are not recorded"
            raise InputError(f"backend.straggler_timeout: got {got}; expected a run that has waited for all")
        return mixing_matrix_of(self._mixing_run, int(step), self.history, self.traffic)

    @cached_property
    def _mixing_run(self) -> Run:
        # The files that a run names may have changed since; the folder has copies.
        if self.read_run and (self.run is None or self.run.inputs() or weighs_shards(self.run.topology)):
            return mixing_run_in(self.read_run, self.folder) or self._known_run()
        return self._known_run()

    def measure(
        self,
        metric: str | Mapping[str, Any] | Metric | Callable[[Any], Any],
        /,
        *,
        device: str | torch.device | None = None,
        **parameters: Any,
    ) -> dict[str, Any]:
        """Evaluate a metric on the trained replicas, without the twins.

        Args:
            metric: A metric's name, a mapping with its name and parameters, a metric, or a function of the averaged
                model, as in the setting `metrics`.
            device: The torch device to compute on, such as "cuda"; by default that of `params`.
            parameters: The parameters of a metric that is given by name.

        Returns:
            A dict of the metric's columns.

        Raises:
            ValueError: The metric is unknown, does not fit the run, or needs training state other than the replicas.

        >>> import dsgd
        >>> result = dsgd.train(n=4, steps=5)
        >>> result.measure("curvature", examples=32, probes=0)["lambda_max"] > 0
        True
        """
        return measure_saved(
            self._as_trained(), self.params, self._steps(), metric, parameters, device, self.model_record
        )

    def probe(
        self,
        *,
        examples: int = 256,
        draws: int = 4,
        own_shards: bool = True,
        smooth: bool | None = None,
        orders: bool = False,
        pairs: int = 256,
        progress: Callable[[int, int], None] | None = None,
        shrink: bool = False,
        device: str | torch.device | None = None,
    ) -> dict[str, Any]:
        """Compare D-SGD's mean gradient at the trained replicas with that of average-direction SAM.

        Args:
            examples: The number of training examples in the loss.
            draws: The number of independent estimates where the comparison is sampled.
            own_shards: If the data are partitioned, compute each replica's gradient on its shard.
            smooth: True if the loss has four continuous derivatives. By default it counts as smooth if the model
                declares so, or if a forward pass has no non-smooth operation such as ReLU.
            orders: Also scale down the replicas' deviations from their mean, and fit the scaling exponents. This takes
                about a hundred times as many gradients.
            pairs: The number of antithetic draws at each scale of `orders`, for a non-smooth loss.
            progress: A callback that receives the number of gradients computed so far, and the expected total.
            shrink: Also report the fraction explained with the deviations divided by 2, 4 and 16.
            device: The torch device to compute on, such as "cuda"; by default that of `params`.

        Returns:
            A dict of the columns of the metric `explained`, such as `ratio`, without their prefix. `share` is the
            fraction explained, and `kinks` names the non-smooth operations. `left_out` names what the comparison
            ignores, such as clipping. With `orders=True`, `slopes` has the scaling exponents, and `orders` has all that
            `dsgd.probe` returns.

        Raises:
            ValueError: There is one replica, or all are equal up to rounding.
        """
        run, at = self._as_trained(), self._steps() if shrink else None
        metric = Explained(examples, draws, own_shards, smooth=smooth, shrink_at=at)
        scaled = Equivalence(examples, pairs, own_shards) if orders else None
        snapshot = finished_snapshot(run, self.params, self._steps(), device, self.model_record)
        with current_device(snapshot):
            return probe_saved(run, snapshot, metric, scaled, progress)

    def to_target(self, column: str, value: float | str) -> Arrival:
        """Return the `steps`, `bytes` and simulated `seconds` until the first evaluation that reaches a target.

        Each has a `value`, which is a lower bound if the run has not reached the target; `exact` is then False. The
        seconds need a run with a `network`.

        Args:
            column: A column of `history`. Its name implies whether higher or lower is better.
            value: The target. A string such as `">= 3"` also gives the direction.

        Raises:
            UserError: The history lacks the column, the target is invalid, or the direction is unknown.

        >>> import dsgd
        >>> dsgd.train(n=4, steps=5).to_target("test_accuracy_mean_model", 0.99).steps
        Cost(value=5.0, exact=False)
        """
        return target_of(column, value, [self.history]).arrival(self.history)

    def to_dataframe(self, *, per_node: bool = False) -> pd.DataFrame:
        """Return the curves as a pandas DataFrame with one row per evaluated step, without columns that hold lists.

        Args:
            per_node: Return one row per node and step, as `Results.to_dataframe` does.
        """
        from dsgd.analysis.data_frames import curves_frame, nodes_frame
        from dsgd.analysis.keys import Key

        if per_node:
            frame = nodes_frame(self._node_histories(self.history), {Key(): self._selection()})
        else:
            frame = curves_frame({Key(): self.history}, [self._selection()])
        return frame.drop(columns=["run", "diverged"])

    def plot(self, *columns: str, ax: Plotted | None = None, **options: Any) -> Plotted:
        """Plot columns of `history` side by side, by default the test accuracy or else the run's metrics.

        Args:
            *columns: The columns, such as "train_loss", or "replica_test_accuracies" for a curve per node.
            ax: Matplotlib axes to draw on, or a sequence with one per panel.
            **options: The options of `Results.plot`, such as `x="epoch"` and `out="curves.pdf"`.

        Returns:
            The matplotlib figure, or `ax` if you pass it.
        """
        from dsgd.analysis.figure import plot
        from dsgd.analysis.keys import Key
        from dsgd.analysis.outcomes import measured_columns
        from dsgd.analysis.panels import Look

        check_keywords("plot", options, ["x", "out", "width", "height", "labels", "ax", "math", *vars(Look())])
        rows = self.history
        if (x := options.get("x", "step")) in UNITS and not any(x in row for row in rows):
            steps = steps_per(self._known_run(), x)
            rows = [{**row, x: float(cast("int", row["step"]) / steps)} for row in rows]
        if not columns and not any(row.keys() & MAIN_COLUMNS for row in rows):
            columns = tuple(measured_columns([rows]))
        options.setdefault("width", 3.25 * max(1, len(columns)))
        return plot({Key(): rows}, columns, ax=ax, nodes=lambda: self._node_histories(rows), **options)

    def _node_histories(self, rows: list[dict[str, Any]]) -> NodeHistories:
        from dsgd.analysis.keys import Key
        from dsgd.analysis.per_node import node_histories

        has_quarantine = self.run and self.run.not_finite == "quarantine"
        counted = self.nodes.counted if has_quarantine else None
        return {Key(): node_histories(rows, self.folder, self.run, counted)}

    def _next_calls(self) -> list[str]:
        from dsgd.analysis.outcomes import measured_columns

        calls = []
        if measured_columns([self.history]):
            calls += ["result.plot()", "result.to_dataframe()"]
        if self.run:
            calls.append("result.model()")
        return calls

    def __repr__(self) -> str:
        from dsgd.reports.display import next_lines

        return "\n".join([str(self), *next_lines(self._next_calls())])

    def __str__(self) -> str:
        numbers, notes = self._reported()
        values = ", ".join(f"{name} {value:.4g}" for name, value in numbers.items())
        data = self.data and f"; data: {self.data}"
        warnings = "".join(f"\nwarning: {one}" for one in self.warnings)
        return "\n".join([f"Result({self._length()}{values and ': '}{values}{data})", *notes]) + warnings

    def _repr_html_(self) -> str:
        """Return a small table for notebooks."""
        from dsgd.reports.display import next_html

        calls = next_html(self._next_calls())
        numbers, notes = self._reported()
        note = f"<p>{escape(' '.join(notes))}</p>" if notes else ""
        rows = "".join(f"<tr><th>{escape(name)}</th><td>{value:.4g}</td></tr>" for name, value in numbers.items())
        data = f"<p>Data: {escape(self.data)}</p>" if self.data else ""
        warnings = "".join(f"<p><b>Warning:</b> {escape(one)}</p>" for one in self.warnings)
        return f"<table><caption>{escape(self._length())}</caption>{rows}</table>{note}{warnings}{data}{calls}"

    def _known_run(self) -> Run:
        return _known(self.run)

    def _steps(self) -> int:
        """Return the number of steps that were taken."""
        if self.model_record:  # the run's own number follows from its data, which may have grown
            return self.model_record.last_step
        if self.run and not self.stopped_early:
            return self.run.steps
        # The history lacks the last row if its evaluation has failed.
        if self.traffic:
            return self.traffic.steps
        if self.history:
            return cast("int", self.history[-1]["step"])
        return self._stored_steps()

    def _stored_steps(self) -> int:
        from dsgd.storage.run_folder import read_summary  # training needs no YAML

        return int(read_summary(self.folder).get("steps", 0)) if self.folder else 0

    def _on_its_data(self) -> Run:
        """Return the run. Raise InputError if its files hold other examples than it was trained on."""
        run = self._known_run()
        if (files := files_of(run.task.data)) and self.data_sha256 not in ("", run.task.data.load().sha256):
            got = f"other examples in {', '.join(files)} than the run was trained on"
            raise InputError(f"task: got {got}; expected the same: put them back")
        return run

    def _run_for_metrics(self) -> Run:
        """Return the run with all that a metric of the loss needs. Raise InputError if some of it is missing."""
        return self._as_trained()

    def _as_trained(self) -> Run:
        """Return the run. Raise InputError unless it gives the data, the shards and the loss of the training."""
        fault = self.fault if "fault" in vars(self) else fault_of_pickle(self._known_run())
        if fault:
            got = f"got one that was trained with a fault ({fault})"
            raise InputError(f"run: {got}; expected a run to measure: train it again in a new folder")
        return self._on_its_data()

    def _length(self) -> str:
        """Return the steps with the time that they took here, and on the run's network if it has one."""
        row = self.history[-1] if self.history else {}
        simulated = f", {row[SECONDS]:,.5g} simulated seconds" if row.get(SECONDS) is not None else ""
        early = self.stopped_early and f", stopped early ({self.stopped_early})"
        return f"{row.get('step') or self._steps()} steps in {self.seconds:.1f} s{simulated}{early}"

    def _reported(self) -> tuple[dict[str, float], list[str]]:
        """Return the numbers to print, and the notes on them."""
        lost = quarantined_nodes(self)
        quarantine = [f"Nodes in quarantine, which are not finite and do not count: {lost}."] if lost else []
        if self.best_step is None and not self.stopped_early:
            return self._last(), quarantine
        from dsgd.analysis.selections import reported_numbers

        numbers, notes = reported_numbers(self._selection(), self.history, self._last())
        return numbers, notes + quarantine

    def _selection(self) -> Selection:
        """Return the selection that the folder records, unless it is gone or extended; else that of the run."""
        from dsgd.analysis.selections import Selection, read_selection, selection_of

        with suppress(OSError, ValueError):
            if self.folder and self._stored_steps() == self._steps():
                return read_selection(self.folder, self.history)
        if (run := self.run) is None:
            return Selection()

        summary: dict[str, Any] = {"status": "ok", "stopped_early": self.stopped_early}
        config = {"gradient": {"name": name_of(run.gradient)}}
        if self.best_step is not None and (criterion := criterion_of(run.keep_best)):
            summary["best"] = {"step": self.best_step, "column": criterion.column}
        if self.stopped_early:
            summary[FULL_EPSILON] = privacy.full_length_epsilon(run)
        if rule := run.early_stopping:
            config["early_stopping"] = {"monitor": rule.monitor}
        return selection_of(self.history, summary, config)

    def _last(self) -> dict[str, float]:
        """Return the main numbers of the last measurement; all of them where none is a main one."""
        row = self.history[-1] if self.history else {}
        numbers = {name: value for name, value in row.items() if isinstance(value, int | float) and name != "step"}
        main = (*RESULT_COLUMNS, *OWN_TEST_COLUMNS) if self.run and self.run.own_tests else RESULT_COLUMNS
        return {name: numbers[name] for name in main_columns(main, numbers)} or numbers


def quarantined_nodes(result: Result) -> str:
    """List the nodes that a run has lost to quarantine; empty if there are none."""
    record = result.model_record
    if not (record and record.quarantine and result.params):
        return ""
    nodes = range(len(next(iter(result.params.values()))))
    others = {*record.counted(result.params, record.last_step), *record.left_out.get(record.last_step, ())}
    lost = [node for node in nodes if node not in others]
    labels = ", ".join(node_label(result.run, node) if result.run else str(node) for node in lost[:MOST_NODES])
    return labels + f" and {len(lost) - MOST_NODES} more" * (len(lost) > MOST_NODES)
