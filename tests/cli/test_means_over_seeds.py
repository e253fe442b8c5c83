"""Every command and method reads the same mean and confidence interval from one folder with 20 usable seeds.

The values are skewed, so Student's interval and the bootstrap's differ. SciPy is the judge.
"""

import csv
import json
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
from scipy import stats

import dsgd
from dsgd.cli.results.sweep_tables import csv_of_table
from dsgd.storage.run_index import Entry, Request
from dsgd.study import Key
from tests.helpers.sweeps import summary_of

pytestmark = pytest.mark.filterwarnings("ignore:.*(diverged|left out|loss rose|points; for more)")

LOSS, STEPS = "train_loss_mean_model", (0, 2, 4)
WHOLE, HOLED = 4, 8  # batch sizes: one has 20 seeds, the other also a diverged run and a run without a last value
DIVERGED, MISSING = 3, 11  # their seeds
SEEDS = {WHOLE: range(20), HOLED: range(22)}


def loss(batch_size, seed, step):
    if (batch_size, seed, step) == (HOLED, MISSING, STEPS[-1]):
        return None
    if (seed, step) == (0, 2):
        return 100.0  # an outlier, so Student's lower limit is negative
    return float(np.random.default_rng([batch_size, seed, step]).lognormal()) + 9 * (step == 0)


def usable(batch_size, step=STEPS[-1]):
    seeds = [seed for seed in SEEDS[batch_size] if (batch_size, seed) != (HOLED, DIVERGED)]
    return [value for seed in seeds if (value := loss(batch_size, seed, step)) is not None]


def student(batch_size, step=STEPS[-1]):
    """The mean and its limits."""
    values = usable(batch_size, step)
    return np.mean(values), *stats.t.interval(0.95, len(values) - 1, np.mean(values), stats.sem(values))


def bootstrap(batch_size):
    values = usable(batch_size)
    return np.mean(values), *stats.bootstrap((values,), np.mean, random_state=0).confidence_interval


def mean_and_half(batch_size):
    mean, _, hi = student(batch_size)
    return mean, hi - mean


def write_run(folder, batch_size, seed):
    key = {"batch_size": batch_size, "seed": seed}
    config = {"steps": STEPS[-1], **key}
    rows = [
        {"step": step, LOSS: loss(batch_size, seed, step), "bytes_sent": step, "simulated_seconds": step}
        for step in STEPS
    ]
    summary = {"status": "ok", "steps": STEPS[-1], "metrics": rows[-1]}
    if (batch_size, seed) == (HOLED, DIVERGED):
        rows.pop()
        summary = {"status": "failed", "diverged_after": 3}
    name = f"{batch_size}-{seed:02}"
    run = folder / "runs" / name
    run.mkdir(parents=True)
    (run / "config.yaml").write_text(json.dumps(config))
    (run / "summary.json").write_text(json.dumps(summary))
    (run / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return Entry(name, name, key, name, config)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("seeds")
    entries = [write_run(folder, batch_size, seed) for batch_size, seeds in SEEDS.items() for seed in seeds]
    Request(entries, order=1, trains=[entry.name for entry in entries]).write(folder)
    return folder


@pytest.fixture(scope="module")
def found(folder):
    return dsgd.load_runs(folder)


@pytest.fixture
def printed(dsgd_command, folder):
    def run(command, *words):
        status, out, err = dsgd_command(command, str(folder), *words)
        assert status == 0, err
        return out

    return run


@pytest.fixture
def drawings(undrawn, monkeypatch):
    """The matplotlib figures that are saved."""
    from matplotlib.figure import Figure

    saved, blank = [], Figure.savefig

    def keep(drawing, file, **_):
        saved.append(drawing)
        if hasattr(file, "getbuffer"):
            file.write(b"")
        else:
            blank(drawing, file)

    monkeypatch.setattr(Figure, "savefig", keep)
    return saved


def assert_printed(text, pattern, expected):
    """Assert that the text has the numbers of each batch size in order, right to their last digit."""
    cells = re.findall(pattern.replace("#", r"(-?\d+\.\d+)"), text)[: len(SEEDS)]
    for cell, batch_size in zip(cells, SEEDS, strict=True):
        digit = 10.0 ** -len(cell[0].partition(".")[2])
        assert [*map(float, cell)] == pytest.approx(expected(batch_size), abs=0.51 * digit)


def assert_csv(text, names, expected):
    for row, batch_size in zip(csv.DictReader(text.splitlines()), SEEDS, strict=True):
        assert [float(row[name]) for name in names] == pytest.approx(expected(batch_size))


def points_of(band):
    """The lower and upper ends of a band, from left to right."""
    x, y = band.get_paths()[0].vertices.T
    return [(y[x == at].min(), y[x == at].max()) for at in np.unique(x)]


def assert_curves(drawing):
    """Assert a curve over the steps for each batch size, with a band that ends at 0, as a loss does."""
    (axes,) = drawing.axes
    for line, band, batch_size in zip(axes.lines, axes.collections, SEEDS, strict=True):
        expected = np.array([student(batch_size, step) for step in STEPS]).clip(min=0)
        np.testing.assert_allclose(line.get_xydata(), np.column_stack([STEPS, expected[:, 0]]))
        np.testing.assert_allclose(points_of(band), expected[:, 1:])


def texts_of(drawing):
    from matplotlib.text import Text

    return " ".join(text.get_text() for text in drawing.findobj(Text))


def test_the_folder_tells_the_methods_apart():
    for batch_size in SEEDS:
        assert len(usable(batch_size)) == 20
        assert student(batch_size)[1:] != pytest.approx(bootstrap(batch_size)[1:], rel=0.05)
        assert student(batch_size, 2)[1] < 0


@pytest.mark.slow
def test_a_sweeps_table(printed):
    text = printed("show")
    assert_printed(text, r"(?m)^\d.*?# ± #", mean_and_half)  # the first cell of each row
    assert re.search(r"21 of 22 .*\(20 of 22\)", text)
    table = json.loads(printed("show", "--json"))["summary"]["table"]
    assert [(row["runs"], row["ok"], row["metrics"][LOSS]["n"]) for row in table] == [(20, 20, 20), (22, 21, 20)]
    for row, batch_size in zip(table, SEEDS, strict=True):
        assert [row["metrics"][LOSS][key] for key in ("mean", "lo", "hi")] == pytest.approx(student(batch_size))
    assert_csv(csv_of_table(table), [LOSS, f"{LOSS}_lo", f"{LOSS}_hi"], student)


@pytest.mark.slow
def test_dsgd_table(printed):
    text = printed("table", "--out", "a.tex")
    assert_printed(text, "# ± #", mean_and_half)
    assert re.search(r"21 of 22 .*\(20 of 22\)", text)
    assert_printed(Path("a.tex").read_text("utf-8"), r"# \$\\pm\$ #", mean_and_half)
    values = json.loads(printed("table", "--json", "--out", "a.csv"))
    assert_printed(str(values["rows"]), "# ± #", mean_and_half)
    head = values["columns"][-1]
    assert_csv(Path("a.csv").read_text("utf-8"), [head, f"{head} ± half the 95 % interval"], mean_and_half)


def test_tables_in_python(found):
    assert_printed(found.markdown(), "# ± #", mean_and_half)
    text = found.tabulate(rows="batch_size").csv()
    assert_csv(text, text.splitlines()[0].split(",")[1:3], mean_and_half)
    text = found.markdown(spread="std")
    assert_printed(text, "# ± #", lambda size: (np.mean(usable(size)), np.std(usable(size), ddof=1)))


def test_final_values(found):
    finals = {size: found.final_or(None, LOSS, batch_size=size) for size in SEEDS}
    assert_printed(" ".join(map(str, finals.values())), r"# \[#, #\]", student)
    for size, final in finals.items():
        assert final.mean == pytest.approx(student(size)[0])
    assert str(finals[HOLED]).endswith("(20 of 22)")
    with pytest.raises(ValueError, match="diverged"):
        found.select(batch_size=HOLED).means(LOSS)
    assert [final.sample.unavailable for final in finals.values()] == [0, 2]
    assert finals[HOLED].values[Key(seed=DIVERGED)] is None


def test_data_frames(found):
    pytest.importorskip("pandas")
    frame = found.to_dataframe()
    for (size, step), mean in frame[~frame.diverged].groupby(["batch_size", "step"])[LOSS].mean().items():
        assert mean == pytest.approx(student(size, step)[0])
    assert [*found.table().groupby("batch_size")[LOSS].mean()] == pytest.approx([student(size)[0] for size in SEEDS])


@pytest.mark.slow
@pytest.mark.parametrize("x", ["step", "bytes", "seconds"])
def test_dsgd_plot(printed, drawings, x):
    printed("plot", "--x", x, "--log", "none", "--out", "a.svg")
    assert_curves(drawings[0])
    assert "(20 of 22)" in texts_of(drawings[0])


def test_a_plot_against_a_setting(found):
    drawing = found.plot(x="batch_size", log="")
    (axes,) = drawing.axes
    expected = np.array([student(size) for size in SEEDS])
    np.testing.assert_allclose(axes.lines[0].get_ydata(), expected[:, 0])
    np.testing.assert_allclose(points_of(axes.collections[0]), expected[:, 1:])
    assert "(40 of 42)" in texts_of(drawing)


@pytest.mark.slow
def test_a_sweeps_page(printed, drawings):
    printed("report", "--out", "a.html", "--csv", "tables")
    assert_printed(Path("a.html").read_text("utf-8"), r"#\s±\s#", mean_and_half)
    text = Path("tables/final-values.csv").read_text("utf-8")
    assert_csv(text, text.splitlines()[0].split(",")[1:3], mean_and_half)
    assert len(drawings) == 3  # over steps, bytes and seconds
    for drawing in drawings:
        assert_curves(drawing)


@pytest.mark.slow
def test_dsgd_compare(printed, drawings):
    assert_printed(printed("compare", "--svg", "figures"), "# ± #", mean_and_half)
    of_loss = [drawing for drawing in drawings if drawing.axes[0].get_ylabel() == "train loss"]
    assert len(of_loss) == 3  # over steps, bytes and seconds
    for drawing in of_loss:
        assert_curves(drawing)
        assert "(20 of 21)" in texts_of(drawing)


def test_the_parts_of_a_studys_report_use_the_bootstrap(found, drawings):
    rows = found.summary("Loss", "batch_size", [LOSS]).rows
    found.curves("Loss", "batch_size", LOSS)
    for size, row, bars in zip(SEEDS, rows, drawings[0].axes[0].containers, strict=True):
        cell = found.final_or(None, LOSS, batch_size=size).sample.cell(3)
        assert row[1] == cell + " (20 of 22)" * (size == HOLED)
        numbers = [*map(float, re.findall(r"[\d.]+", cell))]
        assert numbers == pytest.approx(bootstrap(size), rel=0.03)  # other resamples
        line, _, (segments,) = bars
        assert [line.get_ydata()[-1], *segments.get_segments()[-1][:, 1]] == pytest.approx(numbers, abs=1e-3)


def without_loss(folder, copy, steps):
    """Copy the folder, and take the column out of some rows of the run that lacks a value."""
    run = shutil.copytree(folder, copy) / f"runs/{HOLED}-{MISSING}"
    rows = [json.loads(line) for line in (run / "metrics.jsonl").read_text().splitlines()]
    for row in rows:
        if row["step"] in steps:
            del row[LOSS]
    (run / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    (run / "summary.json").write_text(json.dumps({"status": "ok", "steps": STEPS[-1], "metrics": rows[-1]}))
    return copy


def test_all_tables_take_a_columns_last_measurement(folder, tmp_path):
    copy = without_loss(folder, tmp_path / "copy", STEPS[-1:])
    expected = pytest.approx(np.mean([*usable(HOLED), loss(HOLED, MISSING, STEPS[-2])]))
    assert dsgd.load_runs(copy).final_or(None, LOSS, batch_size=HOLED).mean == expected
    assert summary_of(copy)["table"][-1]["metrics"][LOSS]["mean"] == expected


@pytest.mark.slow
@pytest.mark.parametrize("x", ["step", "simulated_seconds"])
def test_a_run_without_the_column_leaves_the_curve_of_the_others(folder, tmp_path, dsgd_command, drawings, x):
    copy = without_loss(folder, tmp_path / "copy", STEPS)
    status, _, err = dsgd_command("plot", str(copy), "--x", x, "--out", "a.svg")
    assert status == 0, err
    assert drawings[0].axes[0].lines[-1].get_ydata()[-1] == pytest.approx(student(HOLED)[0])
    assert "(20 of 22)" in texts_of(drawings[0])
