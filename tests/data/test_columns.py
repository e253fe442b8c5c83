"""Shares that follow a column of the data, or the topics of texts."""

import numpy as np
import pytest

import dsgd
from dsgd.data import (
    BalancedDirichlet,
    ByColumn,
    ByLabel,
    Dirichlet,
    GroupedDirichlet,
    HeldOut,
    LabelNoise,
    Table,
    from_hugging_face,
    from_torch,
    per_replica,
)
from dsgd.data.groups import groups_of, topics
from dsgd.errors import UserError
from dsgd.learning_task.task import Task, mini_batches
from dsgd.provenance.fingerprint import key

N = 120
X = np.arange(N, dtype=np.float32) / N  # tells which example it is
SITES = [f"s{i % 6}" for i in range(N)]


def items(sites=SITES):
    return [{"x": [x], "label": i // 6 % 2, "site": site} for i, (x, site) in enumerate(zip(X, sites, strict=True))]


def sites_of(source, partition, n):
    """The sites of each replica's examples, as their inputs tell."""
    data = source.load()
    shards = mini_batches(Task(source, partition), data, n, 1, 0).shards
    assert sorted(np.concatenate(shards)) == [*range(len(data.train))]
    return [np.rint(data.train.x[shard, 0] * N).astype(int) % 6 for shard in shards]


@pytest.mark.parametrize("form", ["mappings", "numbers", "frame", "replicas", "file"])
def test_each_value_goes_to_one_replica_whatever_was_made_of_the_data(form, tmp_path):
    frame = {name: [item[name] for item in items()] for name in ("x", "label", "site")}
    (file := tmp_path / "t.csv").write_text(
        "x,label,site\n" + "".join(f"{X[i]},{i % 2},{5 * (i % 6)}\n" for i in range(N))
    )
    source = {
        "mappings": lambda: from_torch(items(), items()),
        "numbers": lambda: from_torch(*[items(np.arange(N) % 6)] * 2, inputs=["x"]),
        "frame": lambda: from_hugging_face({"train": frame, "test": frame}, "x"),
        "replicas": lambda: per_replica([items()[:50], items()[50:]], items()),
        "file": lambda: Table(str(file), x=("x",), standardise=False),
    }[form]()
    source = HeldOut(LabelNoise(source, 0.3), 20)
    assert [{*sites} for sites in sites_of(source, ByColumn("site"), 6)] == [{j} for j in range(6)]
    assert sum(len({*sites}) for sites in sites_of(source, ByColumn("site"), 4)) == 6
    data = source.load()
    assert groups_of(ByColumn("site"), data)[1].tolist() == (np.rint(data.test.x[:, 0] * N) % 6).tolist()


@pytest.mark.parametrize(
    "partition", [Dirichlet(0.05, by="site"), GroupedDirichlet(0.05, by="site"), ByLabel(2, by="site")]
)
def test_a_column_takes_the_place_of_the_classes(partition):
    shares = sites_of(from_torch(items(), items()), partition, 3)
    assert np.mean([np.sort(np.bincount(sites))[-2:].sum() / len(sites) for sites in shares]) > 0.8


def test_balanced_dirichlet_splits_a_column_as_it_splits_classes():
    sites = np.arange(N) % 6
    shards = sites_of(from_torch(items(), items()), BalancedDirichlet(by="site"), 3)
    np.testing.assert_array_equal(shards, sites[np.array(BalancedDirichlet().shards(sites, 3, 0))])


def test_a_column_is_in_the_key_only_of_runs_that_read_it():
    one, other = (from_torch(items(sites), items()) for sites in (SITES, SITES[::-1]))
    assert one.sha256 == other.sha256
    assert one != other
    for partition, same in ((Dirichlet(), True), (Dirichlet(by="site"), False)):
        assert (key(dsgd.Run(Task(one, partition))) == key(dsgd.Run(Task(other, partition)))) == same


@pytest.mark.slow
def test_a_finished_folder_is_not_taken_for_a_run_with_other_values_in_the_column(tmp_path):
    def train(sites):
        task = Task(from_torch(items(sites), items()), ByColumn("site"))
        return dsgd.train(task=task, n=2, batch_size=2, steps=1, out=tmp_path / "run", resume=True)

    assert train(SITES).history == train(SITES).history
    with pytest.raises(ValueError, match=r"task\.columns\.site"):
        train(SITES[::-1])


@pytest.mark.parametrize(
    ("partition", "sites", "message"),
    [
        (Dirichlet(by="city"), SITES, "one of the columns label, site"),
        (Dirichlet(by="site"), [*map(str, X)], "whose values recur"),
        (ByColumn("site"), ["a"] * N, "at least one for each of 2 replicas"),
    ],
)
def test_a_column_that_cannot_serve_is_refused(partition, sites, message):
    with pytest.raises(UserError, match=rf"^task\.partition\.by: .*{message}"):
        sites_of(from_torch(items(sites), items()), partition, 2)


def test_texts_are_skewed_by_topics_although_one_token_is_the_commonest_in_all():
    draw, domain = np.random.default_rng(0), np.arange(200) % 2
    texts = np.where(draw.random((200, 24)) < 0.5, 0, 1 + 20 * domain[:, None] + draw.integers(20, size=(200, 24)))
    trained, tested = topics(texts[:160], texts[160:])
    found = np.concatenate([trained, tested])
    assert all(len({*domain[found == topic]}) == 1 for topic in np.unique(found))
    source = from_torch(texts, texts, labels="next_token")
    shards = mini_batches(Task(source, Dirichlet(0.01)), source.load(), 8, 1, 0).shards
    assert np.mean([abs(domain[shard].mean() - 0.5) for shard in shards]) > 0.25


def test_masks_are_grouped_by_their_typical_class_although_each_lacks_some():
    objects = np.array([1, 2, 3, 3, 2, 1])
    masks = np.zeros((6, 3, 3), dtype=np.int64)
    masks[:, 1, 1] = objects
    pairs = [*zip(X[:54].reshape(6, 1, 3, 3), masks, strict=True)]
    trained, tested = groups_of(Dirichlet(0.1), from_torch(pairs, pairs[:2]).load())
    assert (trained.tolist(), tested.tolist()) == ([*objects], [1, 2])
