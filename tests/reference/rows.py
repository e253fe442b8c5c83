"""The values whose pairs are tested: at least one row for each name in dsgd's registry, with all its parameters.

Parameters are not the defaults, and are large enough to matter in a few steps.
"""

from dataclasses import MISSING, dataclass, fields
from functools import partial

from dsgd.settings.registry import KINDS
from tests.reference import equations as eq
from tests.reference import failures

N = 4  # replicas
NO_REFERENCE, NOT_STACKED = "no reference", "not stacked"


@dataclass(frozen=True, eq=False)
class Row:
    """One value of a setting.

    Args:
        name: The part's name in the registry. A word after a slash tells several rows of one part apart.
        knobs: Its parameters, as a configuration gives them.
        reference: Its function in the reference simulator, with these parameters.
        limits: What a run with this value cannot show of its other settings. Such a run counts only for the pairs that
            have these limits themselves.
    """

    name: str
    knobs: dict
    reference: object
    limits: frozenset

    @property
    def part(self):
        return self.name.partition("/")[0]

    @property
    def config(self):
        return {"name": self.part} | {knob: _of_rows(value, "config") for knob, value in self.knobs.items()}


def row(name, equations, *limits, **knobs):
    """Return a row. With `equations` None, the plainest way of dsgd is its judge."""
    if equations is None:
        return Row(name, knobs, None, frozenset({NO_REFERENCE, *limits}))
    given = {knob: _of_rows(value, "reference") for knob, value in knobs.items()}
    return Row(name, knobs, partial(equations, **given), frozenset(limits))


def given(name, *limits, **knobs):
    """Return the row of a setting that decides W, which the reference is given."""
    return Row(name, knobs, None, frozenset(limits))


def _of_rows(value, attribute):
    """Replace the rows in a parameter, such as the gossips of `phases`, by one of their attributes."""
    if isinstance(value, list):
        return [_of_rows(one, attribute) for one in value]
    return getattr(value, attribute) if isinstance(value, Row) else value


def _imb_sam(s, r, w, eta, counts, **knobs):
    return eq.imb_sam(s, r, w, tail=[2], **knobs)  # the one class of the test's data with fewer than eta examples


BUDGET = {"epsilon": None, "delta": 1e-3}
DECOR = {"max_grad_norm": 0.7, "noise_std": 0.03, "threat_model": "eavesdropper", **BUDGET}
ADAM = {"beta1": 0.8, "beta2": 0.9, "eps": 1e-3, "weight_decay": 0.1}
ADAMW = row("adamw", eq.adamw, **ADAM, decay="all")
MOMENTUM = row("sgd/momentum", eq.sgd, momentum=0.6, weight_decay=0.05)
ONCE, PARTIAL, TWICE = (
    row("once", eq.once),
    row("partial", eq.partial, share=0.6),
    row("repeated", eq.repeated, times=2),
)
LOSSY = row("lossy", failures.lossy, probability=0.3)
ON_OFF = row("on_off", failures.on_off, on=3, off=2, lengths="fixed")
# Node 0 comes late, and in step 5 nobody is there.
AWAY = [[0, 0, 2], [1, 3, 6], [0, 5, 6], [2, 5, 6], [3, 5, 7]]
THERE = [[0, 0, 9], [1, 1, 9], [2, 0, 3], [2, 6, 9], [3, 0, 9]]
LARGEST = row("top_k", eq.largest, share=0.3)
FEEDBACK = {"compressor": LARGEST, "decay": 0.8, "outer_lr": 0.6, "momentum": 0.4}
TREE = {  # symmetric, with unequal weights
    "rows": [0, 0, 1, 1, 1, 2, 2, 2, 3, 3],
    "columns": [0, 2, 1, 2, 3, 0, 1, 2, 1, 3],
    "weights": [0.75, 0.25, 0.5, 0.125, 0.375, 0.25, 0.125, 0.625, 0.375, 0.625],
}
SPREAD = {"graph": "path", "n": 5, "weights": "lazy", "order": "consensus", "batch_size": 2, "samples": 2}

# The first row of each setting goes with every value of the others.
ROWS = {
    "algorithm": [
        row("adapt_then_combine", eq.adapt_then_combine),
        row("consensus", eq.consensus),
        row("combine_then_adapt", eq.combine_then_adapt),
        row("centralized", eq.centralized, "no graph"),
        row("centralized/clipped", eq.centralized, "no graph", clip_mean=0.2),
        row("extra", eq.extra),
        row("exact_diffusion", eq.exact_diffusion),
        row("d2", eq.d2),
        row("diging", eq.diging),
        row("gradient_tracking", eq.gradient_tracking),
        row("momentum_tracking", eq.momentum_tracking, momentum=0.6),
        row("qg_dsgdm", eq.qg_dsgdm, momentum=0.6),
        row("qg_dsgdm/nesterov", eq.qg_dsgdm, momentum=0.6, decay=0.7, nesterov=True),
        row("decentlam", eq.decentlam, momentum=0.6),
        row("diloco", eq.diloco, outer_lr=0.6, momentum=0.4),
        row("noloco", eq.noloco, outer_lr=0.6, momentum=0.4),
        row("slowmo", eq.slowmo, outer_lr=0.6, momentum=0.4),
        row("streaming_diloco", eq.streaming_diloco, fragments=2, delay=0, keep=0.3, outer_lr=0.6, momentum=0.4),
        row("streaming_diloco/delay", eq.streaming_diloco, fragments=1, delay=1, keep=0.3, outer_lr=0.6, momentum=0.4),
        row("sparse_loco", eq.sparse_loco, "exact mean", compressor=LARGEST, decay=0.8, outer_lr=0.6),
        row("compressed_diloco", eq.streaming_diloco, "exact mean", fragments=1, delay=0, keep=0.0, **FEEDBACK),
        row("compressed_diloco/halves", eq.streaming_diloco, "exact mean", fragments=2, delay=0, keep=0.3, **FEEDBACK),
        row("compressed_diloco/delay", eq.streaming_diloco, "exact mean", fragments=1, delay=1, keep=0.3, **FEEDBACK),
        row("sparta", eq.sparta, share=0.4),
        row("choco", eq.choco, compressor=LARGEST, gamma=0.4, order="adapt_then_combine", start="common"),
        row("choco/sign", eq.choco, compressor=row("sign", eq.signs), gamma=0.4, order="consensus", start="zero"),
        row("relay_sgd", eq.relay_sgd, NOT_STACKED),
        row("ad_psgd", eq.ad_psgd, NOT_STACKED, equal_weights=False),
        row("overlapped_gossip", eq.overlapped_gossip),
        row("push_sum", eq.push_sum, least_mass=0.7),
        row("dsgd", lambda s, x, **_: eq.gradient_tracking(s, x), order="adapt_then_combine", correction="tracking"),
    ],
    "gradient": [
        row("plain", eq.plain),
        # Of the methods that draw random numbers, the reference has only the private ones.
        row("random_direction", None, rho=0.2, samples=2),
        row("average_direction", None, rho=0.2, samples=2),
        row("weight_diversity", None, NOT_STACKED, source="replicas", samples=1),
        row("average_direction_sam", None, NOT_STACKED, "no graph", **SPREAD),
        row("dp_sgd", eq.dp_sgd, NOT_STACKED, max_grad_norm=1.5, noise_multiplier=0.2, **BUDGET),
        row("decor", eq.decor, NOT_STACKED, **DECOR, edge_noise_std=0.05),
        row("decor/local", eq.decor, NOT_STACKED, **DECOR, edge_noise_std=0.0),
        row("sam", eq.sam, rho=0.1, milestones=[5], rhos=[0.2]),
        row("usam", eq.usam, rho=0.2),
        row("unified_sam", eq.unified_sam, rho=0.2, lam="1-1/t"),
        row("m_sam", eq.m_sam, rho=0.1, m=4),
        row("asam", eq.asam, rho=0.3, convention="weights", xi=0.1),
        row("asam/all", eq.asam, rho=0.3, convention="all"),
        row("fisher_sam", eq.fisher_sam, gamma=0.2, eta=5.0),
        row("gsam", eq.gsam, rho_max=0.2, rho_min=0.05, alpha=0.3),
        row("look_sam", eq.look_sam, rho=0.2, k=3, alpha=0.4, projection="global"),
        row("look_sam/tensor", eq.look_sam, rho=0.2, k=3, alpha=0.4, projection="tensor"),
        row("vasso", eq.vasso, rho=0.2, theta=0.4),
        row("ssam", eq.ssam, rho=0.2, ascent="usam"),
        row("imb_sam", _imb_sam, NOT_STACKED, rho=0.2, eta=13, tail_weight=1.5, counts="global"),
        row("csam", eq.csam, rho=0.1, gamma=1.5, detach_weight=False),
        row("tram", eq.tram, target="previous", d_scale=100.0),
        row("tram/input", None, target="input", sigma=0.5),
        row("tram/fisher", None, target="fisher", gamma=0.2, eta=5.0, single_pass=True),
        row(
            "rsgs",
            lambda *at, adapts, **knobs: eq.rsgs(*at, **knobs),
            rho=0.1,
            alpha=0.3,
            margin=0.9,
            scale=1.5,
            adapts="all",
        ),
    ],
    "optimizer": [
        row("sgd", eq.sgd),
        row("sgd/decay", eq.sgd, weight_decay=0.1),
        MOMENTUM,
        row("sgd/nesterov", eq.sgd, momentum=0.6, nesterov=True, weight_decay=0.1, decay="weights"),
        row("projected_sgd", eq.projected_sgd, radius=1.0, leaves=["1.weight"]),
        ADAMW,
        row("lamb", eq.lamb, **ADAM, decay="weights"),
        row("grouped", eq.grouped, parameters=["3.*"], optimizer=ADAMW, lr_factor=0.5, rest=MOMENTUM),
        row("torch", eq.of_torch, kind="RMSprop", options={"alpha": 0.5, "eps": 0.1, "momentum": 0.3}),
    ],
    "gossip": [
        ONCE,
        row("adaptive", eq.adaptive, power=2.0, start=2, least=0.2),
        PARTIAL,
        TWICE,
        row("until", eq.until, trace_xi=2e-3, most=4),
        row("phases", eq.phases, gossips=[TWICE, PARTIAL, ONCE], starts=[4, 7]),
    ],
    "local_steps": [given("1"), given("2")],
    "schedule": [
        given("static/path", graph="path"),
        given("static/ring", graph="ring"),
        given("static/directed", graph="exponential"),
        given("static/complete", "exact mean", graph="complete"),
        given("static/irregular", graph="random_directed"),
        given("one_peer_exponential"),
        given("random_matching", graph="ring", seed=1),
        given("permuted", graph="path", seed=1),
        given("periodic", graph="path", inner="static", every=2),
        # `start` ends a round. The papers have no rule for a round that it cuts short.
        given("post_local", graph="path", inner="static", every=2, start=2),
        given("explicit", **TREE, annotations=""),
        given("base_k", k=2),
        given("epidemic_oracle", neighbours=2, seed=1),
        given("epidemic_local", neighbours=2, seed=1),
        given("od_equidyn", share=0.7, seed=1),
        given("random_pull", neighbours=1.5, seed=1),
        given("one_peer_ring"),
    ],
    "links": [
        row("reliable", failures.reliable),
        LOSSY,
        row("lossy/one_way", failures.lossy, NOT_STACKED, probability=0.3, one_way=True),
        row("participation", failures.participation, probability=[0.5, 0.7, 0.9, 1.0], per="round"),
        ON_OFF,
        row("table", failures.table, absent_in=AWAY),
        row("table/present", failures.table, present_in=THERE),
        row("together", failures.together, parts=[LOSSY, ON_OFF]),
    ],
    "attack": [
        row("none", failures.no_attack),
        row("sign_flip", failures.sign_flip, attackers=1, scale=0.5, own_shards=True),
        row("noise", None, attackers=[1], deviation=0.05, centred=True, own_shards=True),
        row("little_is_enough", failures.little_is_enough, attackers=[1], z=0.8, own_shards=True),
        row("mimic", failures.mimic, attackers=[0], target=2, own_shards=True),
        row("dissensus", failures.dissensus, attackers=[1, 3], strength=0.7, own_shards=True),
        row("flipped_labels", failures.flipped_labels, attackers=2),
    ],
    # Among four replicas, only the complete graph always has the neighbours for a rule that withstands one attacker.
    "aggregation": [
        row("weighted_mean", failures.weighted_mean),
        row("clipped_gossip", failures.clipped_gossip, radius=0.05),
        row("cs_plus", failures.cs_plus, "exact mean", attackers=1),
        row("trimmed_mean", failures.trimmed_mean, "exact mean", attackers=1),
        row("median", failures.median, "exact mean"),
        row("krum", failures.krum, "exact mean", attackers=0, nearest="paper"),
    ],
    "learning_rate": [
        row("multistep", eq.multistep, lr=0.1, warmup=2, floor=0.5, milestones=[0.4, 0.7], decay=0.6),
        row("constant", eq.constant, "one rate", lr=0.1),
        row("cosine", eq.cosine, lr=0.1, warmup=2, floor=0.0, final=0.3),
        row("multistep/epochs", eq.multistep_in_epochs, lr=0.1, warmup_epochs=1.2, milestone_epochs=[2, 3.5, 9]),
        row("multistep/from zero", eq.multistep_from_zero, lr=0.1, warmup=3, floor=0.4, from_zero=True),
        row("cosine/epochs", eq.cosine_in_epochs, lr=0.1, warmup_epochs=1.5),
        row("wsd", eq.wsd, lr=0.1, warmup=2, floor=0.2, final=0.3, cooldown=0.45),
        row("wsd/epochs", eq.linear_in_epochs, lr=0.1, warmup_epochs=1.5, cooldown=1.0),
        row("torch", eq.scheduled, lr=0.1, kind="CosineAnnealingWarmRestarts", options={"T_0": 4, "eta_min": 0.02}),
        row(
            "torch/epochs",
            eq.scheduled_in_epochs,
            lr=0.1,
            kind="ExponentialLR",
            options={"gamma": 0.8},
            interval="epoch",
        ),
    ],
}


def missing(rows=ROWS):
    """Return a sentence for each part of the registry that lacks a row, and each parameter that no row gives."""
    sentences, where = [], "tests/reference/rows.py"
    for setting in (setting for setting in rows if setting in KINDS):
        for name, part in KINDS[setting].table.items():
            if name == "spectral_sam":  # it has no replicas; test_spectral_sam.py has its reference
                continue
            own = [one for one in rows[setting] if one.part == name]
            knobs = [knob for knob in fields(part) if knob.init and knob.name not in ("topology", "n")]
            if not own:
                call = f'given("{name}"' if setting == "schedule" else f'row("{name}", EQUATIONS or None'
                call += "".join(f", {knob.name}=..." for knob in knobs)
                sentences.append(f'The {setting} {name} has no row: add {call}) to ROWS["{setting}"] in {where}.')
            for knob in knobs if own else ():
                needed_by = all if knob.default is knob.default_factory is MISSING else any
                if not needed_by(knob.name in one.knobs for one in own):
                    sentences.append(
                        f"The {setting} {name} lacks a parameter: add {knob.name}=... to its row in {where}."
                    )
        unknown = [one.name for one in rows[setting] if one.part not in KINDS[setting].table]
        sentences += [f"dsgd has no {setting} {name}: remove its row from {where}." for name in unknown]
    return sentences
