"""TRAM-x gains in the domain and keeps more zero-shot, as ASAM does; the ring keeps more still."""

from random import Random

from tests.helpers.planted.change import put

PRESET = {"preset": "standard", "seeds": 3}
D = {"TRAM-x-0.1": 0.01, "TRAM-x-0.3": 0.1, "TRAM-x-1": 0.8, "TRAM-initial": 0.3, "TRAM-previous": 1e-4}


def rows(key, run, stream):
    method, _, ring = key["method"].partition(", ")
    own = Random(str(key["seed"])).gauss(0, 0.2)  # of the seed, which pairing takes out
    domain, zero_shot = 7.4 + own, 9.0 + own - 2 * bool(ring)
    if method in ("TRAM-x-1", "ASAM", "ASAM-constant"):
        domain, zero_shot = domain - 0.1 + 0.03 * (method == "ASAM-constant"), zero_shot - 0.5
    if method == "Adam-slow":
        domain, zero_shot = domain + 0.1, zero_shot - 1
    last = row(800, domain + stream.gauss(0, 1e-4), zero_shot + stream.gauss(0, 1e-4))
    if method.startswith("TRAM"):
        d = D.get(method, 0.1)
        gauges = {"gauge_length": 1.0, "gauge_own_length": d * (1 + 1e-7)}
        last |= gauges if method == "TRAM-Fisher" else gauges | {"gauge_d": d / (4 if ring else 1)}
    return [row(0, 8.4 + own, 6.0 + own), last]


def row(step, domain, zero_shot):
    others = {f"perplexity_of_{k}_mean_model": zero_shot for k in range(4)}
    return {"step": step, "perplexity_mean_model": domain, "zero_shot_perplexity_mean_model": zero_shot, **others}


def zero_shot(methods, by):
    """A zero-shot perplexity that is larger by so much after training."""
    name = "zero_shot_perplexity_mean_model"
    return lambda key, row: {name: row[name] + by} if row["step"] and key["method"].endswith(methods) else {}


SMALL_STEPS = "TRAM-x beside small steps: zero-shot"
REFUTED = {f"TRAM-previous: {where}" for where in ("in domain", "zero-shot")} | {
    "ring: d of TRAM-previous sees the gossip",
    "TRAM-x: as good as a constant radius",
    "TRAM-initial: in domain",
    SMALL_STEPS,
}
CHANGES = [
    (zero_shot("TRAM-x-1", -1.0), REFUTED - {SMALL_STEPS}),
    (zero_shot(", ring", 2.2), REFUTED | {"ring: forgets less", "ring: forgets less than small steps"}),
    (put({}, gauge_own_length=lambda row: 1.001 * row["gauge_own_length"]), REFUTED | {"|e / w| is d"}),
]
ESTIMATES = {
    "TRAM-x: in domain": (-0.1, 0.005),
    "d grows with the noise": (8.0, 1e-6),
    "d of TRAM-previous is nothing": (1e-4, 1e-10),
}
