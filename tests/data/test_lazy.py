"""Data sets that are read when needed: their draws, their workers, their samplers and their identity."""

import multiprocessing
import pickle
import random
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils import data as torch_data
from torch.utils.data import ConcatDataset, DataLoader, Dataset, Subset, TensorDataset

import dsgd
from dsgd.checks.fit import sampler_of
from dsgd.data import Dirichlet, HeldOut, Iid, LabelNoise, Shards, from_torch, per_replica
from dsgd.data.lazy import rows
from dsgd.ensemble.kernels.draws import generator_states
from dsgd.errors import InputError, KnobError
from dsgd.gossip import Local
from dsgd.training.loop import Stopped, simulate
from dsgd.training.simulation import Simulation

CPU = torch.device("cpu")
pytestmark = pytest.mark.filterwarnings("ignore:This DataLoader will create")


class Points(Dataset):
    """Input i is (i / 100, its class, three draws), one of each of the process's generators."""

    def __init__(self, count=48, noise=1.0, broken=None):
        self.targets, self.noise, self.broken = [i % 3 for i in range(count)], noise, broken

    def __len__(self):
        return len(self.targets)

    def __getitem__(self, i):
        Points.reads += 1
        if i == self.broken:
            raise OSError("a truncated file")
        draws = [float(torch.rand(())), random.random(), np.random.rand()]  # noqa: NPY002
        return torch.tensor([i / 100, i % 3, *(self.noise * draw for draw in draws)]), i % 3

    reads = 0


def lazy(train=None, **more):
    return from_torch(Points() if train is None else train, Points(12, noise=0), lazy=True, **more)


def run_of(data, **more):
    settings = {"n": 3, "topology": "ring", "model": "linear", "batch_size": 4, "steps": 6, "metrics": ["accuracy"]}
    return dsgd.Run(task=data, **settings | more)


def simulation_of(data, **more):
    run = run_of(data, **more)
    return Simulation(run, Local(run.n), CPU)


def assert_same(first, second):
    assert first.history == second.history
    assert all(first.params[name].equal(second.params[name]) for name in first.params)


def indices_of(x):
    return (x[..., 0] * 100).round().long()


@pytest.mark.slow
@pytest.mark.parametrize("more", [{}, {"gradient": "sam", "twins": ["plain"], "augment": ["mixup"]}])
def test_without_random_transforms_it_trains_as_data_in_memory(more):
    trains = [Points(count, noise=0) for count in (20, 9, 3)]  # the last one has smaller mini-batches
    results = [dsgd.train(run_of(per_replica(trains, tests=trains, lazy=way), **more)) for way in (False, True)]
    assert_same(*results)


def test_each_step_replica_and_seed_has_its_own_draws_and_the_callers_generators_stay():
    before = generator_states(CPU)
    data = lazy(Points(4))
    feed, other = (simulation_of(data, seed=seed).feed for seed in (0, 1))
    first, second, again, others = (
        one.examples(step)[0] for one, step in ((feed, 0), (feed, 1), (feed, 0), (other, 0))
    )
    assert generator_states(CPU) == before
    draws = torch.cat([first, second, others])[..., 2:]
    assert len(draws.unique()) == draws.numel()
    assert first.equal(again)
    assert simulation_of(data).feed.of([2]).examples(1)[0].equal(second[2:])


class Keeper:
    every, world = 0, None

    def keep(self, world):
        self.world = world

    def stopping(self):
        return True


@pytest.mark.slow
def test_workers_and_a_resume_give_the_same_bits_and_leave_no_process(monkeypatch):
    monkeypatch.setattr("dsgd.data.sampling.CHUNK_STEPS", 4)  # so that workers read from later tables of indices
    children = set(multiprocessing.active_children())
    more = {"twins": ["plain"], "gradient": "sam", "steps": 10}
    plain, keeper = simulate(simulation_of(lazy(), **more)), Keeper()
    with pytest.raises(Stopped):
        simulate(simulation_of(lazy(workers=1), **more), keeper=keeper)
    assert set(multiprocessing.active_children()) == children
    prepared = simulation_of(lazy(workers=2), **{**more, "metrics": []})
    Points.reads = 0
    resumed = simulate(prepared, world=keeper.world)
    assert Points.reads == 0  # in this process
    assert all(plain.params[name].equal(resumed.params[name]) for name in plain.params)
    assert set(multiprocessing.active_children()) == children


@pytest.mark.slow
def test_workers_follow_other_steps_and_replicas():
    feed, plain = simulation_of(lazy(workers=1)).feed, simulation_of(lazy()).feed
    with feed.lazy.ahead([0], 6):
        for replicas, step in [([0], 0), ([0, 1, 2], 0), ([1], 1), ([2, 0], 4), ([0], 2), ([1], 5), ([0], 9)]:
            assert feed.of(replicas).examples(step)[0].equal(plain.of(replicas).examples(step)[0])


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_an_error_of_the_data_set_names_the_example(workers):
    children = set(multiprocessing.active_children())
    data = lazy(Points(200, broken=77), workers=workers)
    with pytest.raises(InputError, match=r"train, example 77: .*OSError: a truncated file"):
        dsgd.train(run_of(data, metrics=[], batch_size=100))
    assert set(multiprocessing.active_children()) == children


@pytest.mark.slow
def test_the_process_backend_gives_the_same_bits():
    data = lazy(DataLoader(Points(), collate_fn=lambda items: torch_data.default_collate(items), num_workers=1))
    run = run_of(data, n=2, topology="complete", twins=["plain"])
    here, there = dsgd.train(run), dsgd.train(run, backend={"name": "processes", "actors": 2})
    assert all(here.params[name].equal(there.params[name]) for name in here.params)


def test_offered_labels_spare_the_pass_also_through_wrappers():
    class Shifted(Points):
        def target_transform(self, label):
            return (label + 1) % 3

        def __getitem__(self, i):
            x, y = super().__getitem__(i)
            return x, self.target_transform(y)

    Points.reads = 0
    data = lazy(Subset(ConcatDataset([Points(3000), Shifted(3000)]), range(1, 6000, 2))).load()
    assert Points.reads < 200
    assert data.train.y.tolist() == [(i + (i >= 3000)) % 3 for i in range(1, 6000, 2)]


def test_labels_that_the_examples_contradict_are_not_used():
    stale, rare = Points(), Points(500)
    stale.targets, rare.targets[301] = [0] * 48, 0
    assert lazy(stale).load().train.y.tolist() == [i % 3 for i in range(48)]
    with pytest.raises(InputError, match="train, example 301: got the label 1; expected 0"):
        dsgd.train(run_of(lazy(rare)))


def blend(items):
    x, y = torch_data.default_collate(items)
    assert len(x) % 2 == 0  # as timm's Mixup does
    share, y = torch.rand(()), nn.functional.one_hot(y, 3).float()
    return share * x + (1 - share) * x.flip(0), share * y + (1 - share) * y.flip(0)


@pytest.mark.slow
def test_a_collator_blends_the_labels_of_mini_batches_and_examples_keep_their_classes():
    data = lazy(DataLoader(Points(), collate_fn=blend))
    assert data.load().train.y.tolist() == [i % 3 for i in range(48)]
    x, y = simulation_of(dsgd.Task(data, Dirichlet(alpha=1.0))).feed.examples(0)
    torch.testing.assert_close(y @ torch.arange(3.0), x[..., 1])
    assert (y.max(dim=2).values < 0.99).any()
    assert dsgd.train(run_of(data)).history[-1]["train_accuracy_mean_model"] is not None
    with pytest.raises(KnobError, match="task"):
        simulation_of(LabelNoise(source=data, share=0.5))


def test_labels_that_a_transform_draws_come_with_their_inputs():
    class Drawn(Points):
        def __getitem__(self, i):
            x, _ = super().__getitem__(i)
            return x, x[2]

    prepared = simulation_of(lazy(Drawn(), labels="numbers"))
    x, y = prepared.feed.examples(3)
    assert y[..., 0].equal(x[..., 2])
    assert prepared.data.train.y[:, 0].equal(prepared.data.train.x[:][:, 2])


def test_data_made_of_lazy_data_keep_their_labels_and_draws():
    noisy = LabelNoise(source=lazy(), share=0.9)
    prepared = simulation_of(HeldOut(noisy, 6))
    (x, y), (later, _) = prepared.feed.examples(0), prepared.feed.examples(7)
    assert y.equal(torch.from_numpy(noisy.load().train.y)[indices_of(x)])
    assert not y.equal(indices_of(x) % 3)
    assert not torch.isin(later[..., 2], x[..., 2]).any()


@pytest.mark.parametrize("partition", [Iid(), Shards()])
def test_a_weighted_sampler_weighs_within_each_share(partition):
    weights = np.array([0.0, 1, 3] * 16)
    loader = DataLoader(Points(), sampler=torch_data.WeightedRandomSampler(weights, 10))
    run = run_of(dsgd.Task(lazy(loader), partition), batch_size=16)
    batches = sampler_of(run, run.task.data.load())
    drawn = np.concatenate([batches.table(chunk) for chunk in range(8)])
    for replica, share in enumerate(batches.shards or [np.arange(48)] * 3):
        expected = np.bincount(share, weights[share], 48) / weights[share].sum()
        np.testing.assert_allclose(np.bincount(drawn[:, replica].ravel(), minlength=48) / 8192, expected, rtol=0.4)


def test_weights_without_replacement_are_the_frequencies_of_torchs_sampler():
    order = torch_data.WeightedRandomSampler([1, 2, 20] * 16, 24, False, torch.Generator().manual_seed(0))
    weights = lazy(DataLoader(Points(), sampler=order)).load().train.x.weights
    counts = np.bincount([i % 3 for _ in range(200) for i in order])
    np.testing.assert_allclose(weights[:3] / 3, counts / counts.sum(), rtol=0.1)


def test_other_samplers_choose_the_examples_or_are_refused():
    def taken(order):
        return indices_of(torch.from_numpy(lazy(DataLoader(Points(), sampler=order)).load().train.x[:])).tolist()

    class Some(torch_data.Sampler):
        def __iter__(self):
            return iter(torch.randint(48, (20,)).tolist())

    assert taken(torch_data.SubsetRandomSampler([7, 3, 5, 3])) == [3, 3, 5, 7]
    assert taken(torch_data.DistributedSampler(Points(), 4, 1)) == [*range(48)]
    with pytest.raises(InputError, match="train: got the sampler Some"):
        taken(Some())


@pytest.mark.slow
def test_large_splits_are_measured_in_parts_and_may_differ_in_size(monkeypatch):
    def images(count, side):
        x = torch.randn(count, 1, side, side, generator=torch.Generator().manual_seed(side))
        return TensorDataset(x, torch.arange(count) % 2)

    def trained():
        data = from_torch(images(40, 4), images(30, 6), lazy=True)
        metrics = ["accuracy", "class_accuracy", "merging"]
        return data, dsgd.train(run_of(dsgd.Task(data, Shards()), model=model, metrics=metrics, steps=1))

    model = nn.Sequential(nn.Conv2d(1, 2, 3), nn.AdaptiveAvgPool2d(1), nn.Flatten())
    _, whole = trained()
    monkeypatch.setattr(rows, "KEPT_BYTES", 4 * 16 * 5)
    monkeypatch.setattr("dsgd.metrics.metric.NUMBERS_READ", 16 * 8)
    sizes, read = [], rows.LazyRows.__getitem__
    monkeypatch.setattr(rows.LazyRows, "__getitem__", lambda *given: sizes.append(len(x := read(*given))) or x)
    data, in_parts = trained()
    assert max(sizes) <= 8
    assert len(data.load().train.x.source.kept) == 5
    for name, value in whole.history[-1].items():
        assert in_parts.history[-1][name] == pytest.approx(value, abs=1e-6)
    monkeypatch.setattr(rows, "host_memory", lambda: 1000)
    with pytest.raises(InputError, match="takes 30 examples at once"):
        data.load().test.x[:]


class Files(Dataset):
    def __init__(self, root, transform):
        self.root, self.transform = root, transform
        self.samples = [(str(path), int(path.stem) % 2) for path in sorted(Path(root).iterdir())]
        self.opened = None

    def __len__(self):
        return len(self.samples)

    def __getitem__(self, i):
        self.opened = (one for one in ())  # as an open file, it cannot be pickled
        return self.transform(torch.tensor(float(Path(self.samples[i][0]).read_text()))), self.samples[i][1]


@pytest.mark.slow
def test_the_digest_follows_files_labels_and_transform_but_not_folder_or_workers(tmp_path):
    def rarely(share):
        return lambda x: x + (random.random() < share)

    def data_in(folder, share=1e-9, **more):
        return from_torch(Files(tmp_path / folder, rarely(share)), [(0.5, 0), (0.5, 1)], lazy=True, **more)

    for folder in "ab":
        (tmp_path / folder).mkdir()
        for i in range(40):
            (tmp_path / folder / f"{i}.txt").write_text("0.5")
    first = data_in("a")
    assert first.sha256 == data_in("b", workers=2).sha256 != data_in("a", share=2e-9).sha256
    assert np.array_equal(pickle.loads(pickle.dumps(first)).load().train.x[:], first.load().train.x[:])
    digests = {first.sha256}
    for i in (3, 17, 29):  # not all of them are among the examples that are tried
        (tmp_path / "b" / f"{i}.txt").write_text("0.6")
        digests.add(data_in("b").sha256)
    assert len(digests) == 4


@pytest.mark.slow
def test_a_folder_resumes_with_the_same_data_alone(tmp_path, undrawn):
    class Interrupting:
        def stepped(self, step):
            if step == 3:
                raise KeyboardInterrupt

    children = set(multiprocessing.active_children())
    with pytest.raises(KeyboardInterrupt):
        dsgd.train(run_of(lazy(workers=1)), out=tmp_path, observers=[Interrupting()], checkpoint_every=2)
    assert set(multiprocessing.active_children()) == children
    with pytest.raises(ValueError, match=r"task\.train\.inputs differs"):
        dsgd.train(run_of(lazy(Points(noise=0.5))), out=tmp_path, resume=True)
    resumed = dsgd.train(run_of(lazy()), out=tmp_path, resume=True)
    assert resumed.history[-1] == dsgd.train(run_of(lazy())).history[-1]


def test_a_generator_of_its_own_causes_a_warning():
    class Unseeded(Points):
        own = np.random.default_rng(0)

        def __getitem__(self, i):
            return self.own.random(5), i % 3

    with pytest.warns(UserWarning, match="train: got a transform with a generator of its own"):
        lazy(Unseeded())


def test_what_cannot_be_read_when_needed_is_refused():
    with pytest.raises(InputError, match="train: got generator"):
        lazy(item for item in Points())
    with pytest.raises(KnobError, match="workers"):
        from_torch(Points(), Points(), lazy=False, workers=2)
    with pytest.raises(InputError, match=r"train, example \d+: got the inputs .* one size"):
        lazy([(torch.ones(2 + i % 2), i % 3) for i in range(9)])


def test_workers_imply_lazy_reading():
    assert not from_torch(Points(noise=0), Points(noise=0), workers=0).load().train.in_memory
