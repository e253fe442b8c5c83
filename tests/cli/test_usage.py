"""Every command answers on stdout, says what is wrong in a line on stderr, and leaves nothing when it refuses."""

import re

import pytest

from dsgd import cli
from dsgd.cli.info import doctor

REFUSED = """
topology.graph           topology.graph=two.edgelist
learning_rate.lr         learning_rate.lr=nan
colour                   colour=blue
batch_size               batch_size=90 | task.partition=shards
task                     task=fashion_mnist
gradient.source          gradient={name: weight_diversity, source: {name: replay, run: gone}}
model                    model={name: cnn, channels: [1, 1, 1, 1]}
gone.safetensors         model={name: resnet18, weights: gone.safetensors}
optimizer                optimizer={name: projected_sgd, leaves: [gone]}
gradient                 gradient={name: rsgs, adapts: normalisation}
model                    model=transformer | task={name: xor, dimension: 6}
batch_size  batch_size=full | task=no_data | model=quadratic | gradient={name: weight_diversity, source: stationary}
batch_size               batch_size=1 | topology.n=1 | twins=[{name: average_direction_sam, source: stationary}]
metrics[0].points        metrics=[{name: landscape, points: 100000}]
metrics[0].samples       metrics=[{name: sharpness, samples: 100000}]
task.dimension           task={name: xor, dimension: 1000000}
model.dimension          model={name: quadratic, dimension: 1000000000} | task=no_data | batch_size=full
model.depth              model={name: transformer, depth: 5000} | task={name: text, train_size: 100, test_size: 50}
checkpoint_every         checkpoint_every=-5
on_full_disk             on_full_disk=wait
memory                   model.widths=[1000000,1000000]
memory                   model.widths=[10000] | topology.n=100000
"""


@pytest.mark.slow
@pytest.mark.parametrize("line", REFUSED.strip().splitlines())
def test_what_cannot_be_run_is_refused_and_leaves_nothing(dsgd_command, tmp_path, line):
    key, overrides = re.split("  +", line)
    (tmp_path / "two.edgelist").write_text("0 1\n2 3\n")
    status, out, err = dsgd_command("run", "task=digits", *overrides.split(" | "), "--json")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert err.startswith(key)
    assert [path.name for path in tmp_path.iterdir()] == ["two.edgelist"]


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ("", "run.yaml: got an empty file"),
        ("- a", "run.yaml: got a list at the top level"),
        ("task: [", "not valid YAML"),
    ],
)
def test_a_file_that_is_no_configuration_is_refused(dsgd_command, tmp_path, content, expected):
    (tmp_path / "run.yaml").write_text(content)
    status, out, err = dsgd_command("run", "run.yaml")
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert expected in err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["show"], "dsgd: Missing argument"),
        (["runs", "--foo"], r"dsgd: No such option.* \(see dsgd runs --help\)"),
        (["foo"], "dsgd: No such command"),
        (["run", "gone.yaml"], "gone.yaml: no such file"),
        (["run", "task=digits", "--device", "tpu"], "backend.device: got 'tpu'"),
        (["study", "equivalenz"], "got the study 'equivalenz'"),
        (["study", "equivalence", "--preset", "huge"], "got the preset 'huge'"),
        (["study", "equivalence", "--device", "tpu"], "backend.device: got 'tpu'"),
        (["study", "equivalence", "backend=rya"], "backend: got .*rya"),
        (["study", "equivalence", "backend=ray", "backend.actor=2"], "backend.actor: unknown key"),
        (["probe", "gone"], "gone: no such folder"),
        (["probe", "."], r"^\.: got a folder without config.yaml and ensemble.safetensors"),
        (["landscape", "gone", "--out", "a.svg"], "^gone: no such folder"),
        (["landscape", ".", "--out", "a.svg"], r"^\.: got a folder without config.yaml and"),
        (["landscape", "gone", "--out", "a.jpg"], r"^--out: got a.jpg; expected a name that ends in \.pdf, \.svg or"),
        (["landscape", "gone", "--out", "b/a.svg"], "^gone: no such folder"),
        (["landscape", "gone", "--out", "a.svg", "--kind", "valley"], "^--kind: "),
        (["landscape", "gone", "--out", "a.svg", "--points", "1"], "^--points: got 1; expected at least 2$"),
        (["landscape", "gone", "--out", "a.svg", "--reach", "0"], "^--reach: "),
        (["landscape", "gone", "--out", "a.svg", "--examples", "0"], "^--examples: "),
        (["landscape", "gone"], "dsgd: Missing option '--out'"),
        (["list", "foo"], "TABLE: got 'foo'; expected one of graphs"),
        (["topology", "show", "foo", "-n", "4"], "topology.graph: got 'foo'; expected one of ring"),
        (["topology", "show", "ring"], "-n: missing; give the number of nodes"),
        (["topology", "show", "ring", "-n", "0"], "topology.n: got 0"),
        (["topology", "show", "ring", "-n", "x"], "dsgd: Invalid value for '-n'"),
        (["topology", "show", "ring", "-n", "4", "-p", "p=1"], "topology.graph.p: unknown key"),
        (["topology", "show", "erdos_renyi", "-n", "4", "-p", "p"], "got 'p'; expected"),
        (["topology", "show", "ring", "-n", "4", "--plot", "ring.bmp"], "--plot: ring.bmp does not end in .svg"),
        (["plot", "gone", "--out", "b/a.svg"], "gone"),
        (["run", "task=digits", "early_stopping=true"], "^early_stopping: got True; expected a mapping such as"),
    ],
    ids=" ".join,
)
def test_bad_usage_is_one_line_and_leaves_nothing(dsgd_command, tmp_path, arguments, expected):
    status, out, err = dsgd_command(*arguments)
    assert (status, out, len(err.splitlines())) == (2, "", 1)
    assert re.search(expected, err)
    assert not list(tmp_path.iterdir())


def test_what_is_unexpected_is_one_line_unless_debugging(dsgd_command, monkeypatch):
    def broken():
        raise RuntimeError("two\nlines")

    monkeypatch.setattr(doctor, "checkup", broken)
    assert dsgd_command("doctor") == (1, "", "RuntimeError: two lines (DSGD_DEBUG=1 shows the traceback)\n")
    monkeypatch.setenv("DSGD_DEBUG", "1")
    with pytest.raises(RuntimeError, match="two"):
        cli.main(["doctor"])


@pytest.mark.parametrize(
    "usage", ["run [OPTIONS] [CONFIG] [key=value]...", "show [OPTIONS] FOLDER", "list [OPTIONS] [TABLE] [NAME]"]
)
def test_a_usage_line_has_no_stray_brackets(dsgd_command, usage):
    assert dsgd_command(usage.split()[0], "--help")[1].startswith(f"Usage: dsgd {usage}\n")


def test_no_command_prints_the_help(dsgd_command):
    status, out, _ = dsgd_command()
    assert (status, out.startswith("Usage: dsgd")) == (0, True)
