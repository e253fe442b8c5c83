"""The documents show objects under their public paths, since a release promises every path that it shows."""

import pkgutil
import re
from importlib import import_module

import pytest

from docs.extension import api
from docs.extension.source import ROOT
from dsgd._moved import MOVED, SINCE_0_3, SINCE_0_4

REFERENCE = "".join(page.read_text("utf-8") for page in (ROOT / "docs" / "reference" / "api").rglob("*.md"))
PACKAGES = sorted(
    ".".join(file.parent.relative_to(ROOT).parts)
    for top in ("dsgd", "topologies")
    for file in (ROOT / top).rglob("__init__.py")
)
# Helpers that keep the module under which 0.3.0 showed them. Add no name here; export it from its package.
IN_MODULES = {
    "dsgd.ensemble.objective": "Network Tilted network",
    "dsgd.ensemble.params": "stack moved_over combined by_blocks mean leaf_norms leaf_dots scale_leaves norms_by_leaf"
    " normalisation_names leaves_of shared_mask finite",
    "dsgd.ensemble.perturbations": "cloud degree3 degree5 rotation antithetic",
    "dsgd.ensemble.rng": "normal normal_rows",
    "dsgd.gossip.strategies": "is_planned",
    "dsgd.gradients.gradient": "expected sampled",
    "dsgd.gradients.online_adaptation": "Prototypes calibrated Csfa Frozen Gossiping",
    "dsgd.metrics.gradient_comparison": "by_monte_carlo beside_isotropic measure gradients_of_orders fitted_slope",
    "dsgd.metrics.metric": "Judged",
    "dsgd.reports.estimates": "estimates",
    "dsgd.reports.graphs": "positions",
    "dsgd.reports.plots": "traces look guarded legend_entries add_legend bars floats plain_log_ticks",
    "dsgd.statistics": "Interval mean_interval t_interval shown nested_interval log_slope rank_correlation "
    "equivalence_p outside_p holm finite",
    "dsgd.storage.host": "environment machine versions git_commit checkout",
    "dsgd.storage.run_folder": "check_format steps_of unit_of planned_steps is_finished default_folder valid_name "
    "name_like",
    "dsgd.storage.run_record": "is_running flat",
    "dsgd.storage.snapshots": "snapshot_path snapshot_steps own_leaves write_leaves save_tensors load_tensors "
    "read_leaves read_honest_leaves read_snapshot",
    "dsgd.study.checks": "warn_of check_lists check_order check_replicas check_shared_batch changed check_replaced "
    "check_own_split",
    "dsgd.study.claims": "caveats",
    "dsgd.study.histories": "Seeded seeds_of Sample sample one_a_seed select measurements available medians seeds "
    "by_seed ends ladders mean ratios differences squared_mean percent power powers ends_by "
    "reach median_curve band cell judged not_supported",
    "dsgd.study.setting": "setting_line",
    "dsgd.training.recipe.learning_rates": "fitted span_of",
    "topologies.matrices": "as_csr",
    "topologies.schedules": "gossips mixing topology_of",
    "topologies.spectral": "lyapunov",
    "topologies.weights": "metropolis_hastings uniform max_degree lazy fdla fmmc push_sum auto rule_used",
}


def exports(package):
    return getattr(import_module(package), "__all__", ()) if package in PACKAGES else ()


def unexported(text):
    shown = re.findall(r"^### `([\w.]+)\.(\w+)`", text, re.MULTILINE)
    return {f"{home}.{name}" for home, name in shown if name not in exports(home)}


def test_the_reference_shows_only_what_packages_export():
    released = {f"{module}.{name}" for module, names in IN_MODULES.items() for name in names.split()}
    assert unexported(REFERENCE) == released, "add a new object to the `__all__` of its package"


@pytest.mark.parametrize("name", ["dsgd.training.spec.RunSpec", "dsgd.training.modifiers.Modifier"])
def test_an_internal_class_is_neither_exported_nor_shown(name):
    assert unexported(api.objects(name)) == {name}
    assert name.rpartition(".")[2] not in REFERENCE


def test_run_is_shown_with_its_inherited_members():
    assert "\nRun.n: int\n" in api.objects("dsgd.Run")


def test_an_object_is_shown_in_its_package():
    assert api.public_path("dsgd.data.builtin.digits.Digits") == "dsgd.data.Digits"
    assert api.public_path("dsgd.recording.trackers.track") == "dsgd.recording.track"


def test_every_export_exists_and_hides_no_module():
    for package in map(import_module, PACKAGES):
        names = set(exports(package.__name__)) - {"GossipStrategy", "use_gossip"}  # these need optional libraries
        assert [name for name in names if not hasattr(package, name)] == []
        assert not names & {module.name for module in pkgutil.iter_modules(package.__path__)}


def test_no_page_names_the_new_path_of_a_moved_module():
    pages = [
        ROOT / "README.md",
        *(page for kind in ("**/*.md", "**/*.ipynb", "examples/*.py") for page in (ROOT / "docs").glob(kind)),
    ]
    texts = {page.relative_to(ROOT): page.read_text("utf-8") for page in pages}
    new_paths = {MOVED[old] for old in SINCE_0_3 | SINCE_0_4 if old in MOVED}
    assert [(page, new) for page, text in texts.items() for new in new_paths if new in text] == []
