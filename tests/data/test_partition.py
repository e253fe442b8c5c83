import json

import numpy as np
import pytest

import dsgd
from dsgd.data import (
    PARTITIONS,
    BalancedDirichlet,
    ByLabel,
    Digits,
    Dirichlet,
    GroupedDirichlet,
    Iid,
    IndexLists,
    Shards,
)
from dsgd.storage.node_file import read_node_data

Y = Digits().load().train.y
SHARDING = [Shards(), Dirichlet(0.5), ByLabel(), BalancedDirichlet()]


def label_distance(shards):
    """Mean total variation distance between a replica's labels and all labels."""
    overall = np.bincount(Y) / len(Y)
    own = [np.bincount(Y[shard], minlength=10) / len(shard) for shard in shards]
    return float(np.mean([np.abs(share - overall).sum() / 2 for share in own]))


@pytest.mark.parametrize("partition", SHARDING, ids=repr)
@pytest.mark.parametrize("n", [1, 4, 16])
def test_shards_are_disjoint_and_cover(partition, n):
    shards = partition.shards(Y, n, seed=3)
    assert shards is not None
    assert len(shards) == n
    dealt = np.concatenate(shards)
    assert dealt.dtype == np.int64
    assert len(np.unique(dealt)) == len(dealt)
    left_over = len(Y) % n if isinstance(partition, Shards | BalancedDirichlet) else 0
    assert len(dealt) == len(Y) - left_over
    assert all((np.diff(shard) > 0).all() for shard in shards)


@pytest.mark.parametrize("partition", SHARDING, ids=repr)
def test_shards_are_keyed_by_the_seed(partition):
    first, again, other = (partition.shards(Y, 8, seed) for seed in (1, 1, 2))
    assert first is not None
    assert again is not None
    assert other is not None
    assert all(map(np.array_equal, first, again))
    assert not all(map(np.array_equal, first, other))


def test_iid_has_no_shards():
    partition = Iid()
    assert partition.shards(Y, 4, 0) is None


def test_shards_are_equal_and_alike():
    shards = Shards().shards(Y, 10, 0)
    assert {len(shard) for shard in shards} == {143}
    assert label_distance(shards) < 0.15


def test_large_alpha_is_nearly_uniform():
    shards = Dirichlet(1e6).shards(Y, 10, 0)
    assert max(map(len, shards)) - min(map(len, shards)) <= 20
    assert label_distance(shards) < 0.03


def test_small_alpha_is_skewed():
    distances = [label_distance(Dirichlet(alpha).shards(Y, 5, 0)) for alpha in (0.01, 0.5, 100.0)]
    assert distances == sorted(distances, reverse=True)
    assert distances[0] > 0.5


@pytest.mark.parametrize("seed", range(5))
def test_dirichlet_keeps_its_minimum(seed):
    shards = Dirichlet(0.3, min_partition_size=20).shards(Y, 16, seed)
    assert min(map(len, shards)) >= 20


@pytest.mark.slow
def test_dirichlet_gives_up_with_advice():
    with pytest.raises(ValueError, match=r"alpha: .* balanced_dirichlet"):
        Dirichlet(0.01).shards(Y, 32, 0)


def test_tiny_alpha_gives_whole_classes():
    shards = Dirichlet(1e-6, min_partition_size=1).shards(Y, 3, 0)
    assert sum(len(np.unique(Y[shard])) for shard in shards) == 10


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("alpha", [5e-324, 1e-6, 0.05, 1e308])
@pytest.mark.parametrize("n", [7, 100])
def test_balanced_dirichlet_fills_equal_shards_at_any_alpha(alpha, n):
    shards = BalancedDirichlet(alpha).shards(3 * Y - 5, n, 0)
    assert {len(shard) for shard in shards} == {len(Y) // n}
    assert len(np.unique(shards)) == len(Y) // n * n
    assert (label_distance(shards) > 0.5) == (alpha < 1)


def test_a_replica_whose_class_runs_out_takes_its_next_class_and_not_all_others():
    y = np.arange(1000) % 100
    shards = BalancedDirichlet(1e-9).shards(y, 10, 0)
    assert np.mean([len(np.unique(y[shard])) for shard in shards]) < 20  # 10 fill a shard; uniform draws give 65


def test_equal_sizes_cuts_the_concatenated_shards_in_the_order_of_their_classes():
    uncut = GroupedDirichlet().shards(Y, 16, 0)
    shards = np.array(GroupedDirichlet(equal_sizes=True).shards(Y, 16, 0))
    labels = np.concatenate([np.sort(Y[shard]) for shard in uncut])
    np.testing.assert_array_equal(np.sort(Y[shards]), np.sort(labels[: 16 * 89].reshape(16, 89)))
    assert len(np.unique(shards)) == 16 * 89


@pytest.mark.parametrize("labels", [1, 2, 3])
def test_by_label_has_few_labels(labels):
    shards = ByLabel(labels).shards(Y, 20, 0)
    assert max(len(np.unique(Y[shard])) for shard in shards) <= 2 * labels
    assert np.mean([len(np.unique(Y[shard])) for shard in shards]) <= labels + 1
    assert max(map(len, shards)) - min(map(len, shards)) <= labels


@pytest.mark.parametrize("alpha", [0, -1, float("nan"), float("inf")])
@pytest.mark.parametrize("kind", [Dirichlet, BalancedDirichlet])
def test_impossible_alpha(kind, alpha):
    with pytest.raises(ValueError, match="alpha: "):
        kind(alpha)


def test_the_table_of_partitions():
    assert list(PARTITIONS) == [
        "iid",
        "shards",
        "dirichlet",
        "grouped_dirichlet",
        "by_label",
        "index_lists",
        "by_column",
        "balanced_dirichlet",
    ]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*at an end of those tried")
@pytest.mark.parametrize(("counts", "last"), [("auto", 20), ("rows", 36), ("examples", 40)])
def test_tuning_keeps_the_meaning_of_index_lists(counts, last, tmp_path):
    (tmp_path / "rows.csv").write_text("a,label\n" + "".join(f"{row % 7},{row % 2}\n" for row in range(50)))
    (tmp_path / "lists.json").write_text(json.dumps([[*range(10)], [*range(10, last)]]))
    task = dsgd.Task(dsgd.data.Table(tmp_path / "rows.csv"), IndexLists(str(tmp_path / "lists.json"), counts=counts))
    run = dsgd.Run(task=task, model="linear", batch_size=2, steps=1)
    listed = [{*rows} for rows in dsgd.train(run).nodes.indices]
    dsgd.tune(run, lr=[0.1, 0.2], widen=0, out=tmp_path / "tuned")
    tuned = read_node_data(next(tmp_path.rglob("nodes.npz")).parent).shards
    assert all({*rows} <= own for rows, own in zip(tuned, listed, strict=True))
    assert sum(map(len, listed)) - 4 <= sum(map(len, tuned)) < sum(map(len, listed))
