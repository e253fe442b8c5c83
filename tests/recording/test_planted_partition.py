"""A run whose planted partition came from networkx 3.7 never goes on with the graph that its seed gives today."""

import json

import pytest

import dsgd
from dsgd.recording.stored import migrations
from tests.helpers.worlds import forget_corrections
from tests.recording.test_edited_components import SMALL
from tests.recording.test_same_run import interrupt

pytestmark = pytest.mark.slow


def stored(folder, topology, release, networkx):
    run = dsgd.Run(**SMALL | {"topology": topology, "n": 8, "steps": 6})
    interrupt(run, folder)
    if release == "0.7.0":
        forget_corrections(folder, migrations.ONE_PARTITION)
    environment = json.loads((folder / "env.json").read_text())
    environment["versions"] |= {"dsgd": release, "networkx": networkx}
    (folder / "env.json").write_text(json.dumps(environment))
    return run


def test_a_run_on_the_other_graph_does_not_continue(tmp_path, dsgd_command):
    run = stored(tmp_path / "run", "planted_partition", "0.7.0", "3.7")
    with pytest.raises(ValueError, match=r"networkx 3\.7 drew another planted_partition"):
        dsgd.train(run, out=tmp_path / "run", resume=True)
    status, _, err = dsgd_command("resume", str(tmp_path / "run"))
    assert (status, "drew another" in err) == (2, True)


@pytest.mark.parametrize(
    "made", [("planted_partition", "0.7.0", "3.6.1"), ("planted_partition", "0.8.0", "3.7"), ("ring", "0.7.0", "3.7")]
)
def test_a_run_on_the_same_graph_continues(tmp_path, made):
    run = stored(tmp_path / "run", *made)
    assert dsgd.train(run, out=tmp_path / "run", resume=True).history[-1]["step"] == 6
