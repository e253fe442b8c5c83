"""Jobs that are timed as calls in this process, without imports and without the first reading of their data."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any

import dsgd

from . import models, numpy_scripts, torch_scripts
from .contest import Contest, cpu_seconds
from .torch_scripts import Training

DIGITS = Training("digits", models.digits_mlp, n=16, batch_size=32, steps=200)


def lenet() -> Contest:
    return _one_run(Training("fashion_mnist", models.lenet, n=16, batch_size=8, steps=469), lr=0.05)


def words() -> Contest:
    return _one_run(Training(models.random_texts(20_000, 4), models.BagOfWords, n=16, batch_size=16, steps=100))


def mlp() -> Contest:
    return _one_run(Training("fashion_mnist", models.Mlp, n=32, batch_size=10, steps=200), lr=0.05)


def vit() -> Contest:
    return _one_run(Training("fashion_mnist", models.Vit, n=8, batch_size=16, steps=100, optimizer="adamw"), lr=1e-3)


def lstm() -> Contest:
    return _one_run(Training(models.random_texts(65, 65), models.Lstm, n=16, batch_size=10, steps=100))


def curves() -> Contest:
    sweep = partial(
        _seconds_in_folder,
        dsgd.sweep,
        task="least_squares",
        n=32,
        algorithm="adapt_then_combine",
        lr=[0.01, 0.02, 0.04],
        seed=range(10),
        steps=700,
        measure_every=1,
    )
    script = partial(numpy_scripts.sweep, runs=30, n=32, dimension=10, steps=700, measure_every=1, full_batch=True)
    return Contest(sweep, script, warm_up=partial(sweep, steps=1, seed=0))


def grid() -> Contest:
    sweep = partial(
        _seconds_in_folder,
        dsgd.sweep,
        task={"name": "synthetic", "train_size": numpy_scripts.POOL, "dimension": 48},
        n=32,
        algorithm="adapt_then_combine",
        batch_size=1,
        topology=["ring", "star", "hypercube"],
        lr=[0.001 * 1.3**power for power in range(12)],
        seed=range(5),
        steps=120,
        measure_every=20,
    )
    script = partial(numpy_scripts.sweep, runs=180, n=32, dimension=48, steps=120, measure_every=20, full_batch=False)
    return Contest(sweep, script, warm_up=partial(sweep, steps=1, seed=0, lr=0.1))


def graphs() -> Contest:
    return Contest(_compare_graphs, lambda: 15 * torch_scripts.one_run(DIGITS), _warm_up_digits)


def tune() -> Contest:
    tuning = partial(_seconds_in_folder, dsgd.tune, **vars(DIGITS), lr=[0.03, 0.1, 0.3, 1, 3, 10], seed=range(2))
    return Contest(tuning, lambda: 12 * torch_scripts.one_run(DIGITS, evaluates_replicas=False), _warm_up_digits)


def verdict() -> Contest:
    """The script trains only the first nine trials of each method, and every method at the cost of D-SGD."""
    run = dsgd.Run(**vars(DIGITS), algorithm="qg_dsgdm")
    job = partial(_seconds_in_folder, dsgd.benchmark, run=run, baselines=["consensus", "exact_diffusion"])

    def script() -> float:
        tuning = 9 * 2 * torch_scripts.one_run(DIGITS, evaluates_replicas=False)
        return 3 * (tuning + 10 * torch_scripts.one_run(DIGITS))

    return Contest(job, script, _warm_up_digits)


def equivalence() -> Contest:
    training = Training("digits", models.readme_cnn, n=16, batch_size=32, steps=120)
    job = partial(_seconds_in_folder, dsgd.equivalence, **vars(training), lr=0.2, seeds=5)
    return Contest(job, partial(torch_scripts.equivalence, training, seeds=5), _warm_up_digits)


def equivalence_lenet() -> Contest:
    training = Training("fashion_mnist", models.lenet, n=16, batch_size=8, steps=100)
    job = partial(_seconds_in_folder, dsgd.equivalence, **vars(training), lr=0.1, seeds=1)
    warm_up = partial(dsgd.train, **vars(training) | {"steps": 1}, metrics=[])
    return Contest(job, partial(torch_scripts.equivalence, training, seeds=1), warm_up)


def _one_run(training: Training, **more: Any) -> Contest:
    train = partial(dsgd.train, **vars(training), **more)
    script = partial(torch_scripts.one_run, training)
    return Contest(partial(cpu_seconds, train), script, warm_up=partial(train, steps=1, metrics=[]))


def _compare_graphs(**changes: Any) -> float:
    settings = vars(DIGITS) | {"topology": ["ring", "torus", "complete"], "seed": range(5)}
    return _seconds_in_folder(dsgd.sweep, **settings | changes)


def _warm_up_digits() -> None:
    _compare_graphs(steps=1, seed=0)


def _seconds_in_folder(job: Callable[..., object], **settings: Any) -> float:
    folder = mkdtemp(dir=_all_folders().name)
    return cpu_seconds(lambda: job(out=f"{folder}/runs", progress=False, **settings))


@cache
def _all_folders() -> TemporaryDirectory[str]:
    """Keep the runs until the process ends. Right after many deletions, ext4 takes much longer to create files."""
    return TemporaryDirectory()
