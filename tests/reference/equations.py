"""The parts of the reference simulator, as their papers state them. It imports nothing of dsgd.

`s` is the `Simulator`, `r` one `Replica`, `w` its parameters (d,), and `x` those of all replicas (n, d). Keywords are
the parameters of the part's row in `rows.py`. Where a paper has -lr g, the optimizer's update stands; where it says
nothing, as of local steps or a learning rate of 0, the function follows the rule that dsgd documents.
"""

import math
from fnmatch import fnmatchcase
from itertools import cycle

import torch
from torch.nn.functional import cross_entropy, kl_div, normalize

# Algorithms return the parameters after the last step.


def consensus(s, x):
    """Lian et al. 2017, algorithm 1."""
    for _ in s.steps():
        x = s.mix(x) + s.update(x, s.gradients(x))
    return x


def adapt_then_combine(s, x):
    for _ in s.steps():
        x = s.mix(x + s.update(x, s.gradients(x)))
    return x


def overlapped_gossip(s, x):
    """OLDSGD: the mixed old models, plus each replica's updates since it last took part in a gossip."""
    old, updates = x, 0 * x
    for _ in s.steps():
        updates = updates + s.update(x, s.gradients(x))
        if s.gossips:
            old, updates = s.kept(s.mix(old) + updates, old), s.kept(0 * x, updates)
        x = old + updates
    return x


def sparta(s, x, share):
    """Beton et al. 2025. The mask of a step is dsgd's, as the mini-batches are."""
    for t in s.steps():
        x = x + s.update(x, s.gradients(x))
        mask = torch.from_numpy(s.mask(t))
        assert len(mask.unique()) == round(share * x.shape[1])
        x[:, mask] = s.mix(x[:, mask])
    return x


def combine_then_adapt(s, x):
    for _ in s.steps():
        x = s.mix(x)
        x = x + s.update(x, s.gradients(x))
    return x


def ad_psgd(s, x, equal_weights):
    """Lian et al. 2018, algorithm 1. The events are dsgd's, as W is; with equal speeds each replica has one a step."""
    x, read = x.clone(), x.clone()
    for t in s.steps():
        for _, i, j, _ in s.events(t):
            assert s.matrices[t][i, j] > 0
            assert (i != j) == bool(s.matrices[t][i, i] < 1)
            if not s.present[i]:
                continue
            j = j if s.W[i, j] else i
            update = s.replicas[i].update(read[i], s.method(s, s.replicas[i], read[i].clone()), s.lr)
            x[i] = x[j] = (x[i] + x[j]) / 2
            x[i] = read[i] = x[i] + update
    return x


def centralized(s, x, clip_mean=0):
    for _ in s.steps():
        g = s.gradients(x).mean(0)
        x = x + s.update(x, (clip(g, clip_mean) if clip_mean else g).expand_as(x))
    return x


def extra(s, x):
    """Shi et al. 2014, as D-SGD plus the sum of (W - (I + W) / 2) x over the past. A local step takes an H-th of it."""
    past = []
    for _ in s.steps():
        new = s.mix(x) + s.update(x, s.gradients(x)) + sum(past) / s.H
        past.append(s.mix(x) - (x + s.mix(x)) / 2)
        x = new
    return x


def d2(s, x, lazy=False):
    """Tang et al. 2018, in the form with a dual variable y that has local steps: LED, Alghunaim 2023."""
    y = 0
    for _ in s.steps():
        phi = x + s.update(x, s.gradients(x)) - y / s.H
        x = (phi + s.mix(phi)) / 2 if lazy else s.mix(phi)
        y = y + phi - x
    return x


def exact_diffusion(s, x):
    """Yuan et al. 2017: D2 with (I + W) / 2."""
    return d2(s, x, lazy=True)


def tracker(s):
    """Return a function from each step's signal to its tracker: K-GT, Liu et al. 2023.

    With rounds of one step it is y' = W y + g' - g.
    """
    correction, this_round = 0, []

    def tracked(signal):
        nonlocal correction, this_round
        this_round.append(y := s.kept(signal + correction, 0))
        if s.gossips:
            z = torch.stack(this_round).mean(0)
            correction, this_round = correction - z + s.mix(z), []
        return y

    return tracked


def diging(s, x):
    """Nedic et al. 2016, algorithm 1."""
    tracked = tracker(s)
    for _ in s.steps():
        x = s.mix(x) + s.update(x, tracked(s.gradients(x)))
    return x


def gradient_tracking(s, x):
    """Di Lorenzo & Scutari 2016."""
    tracked = tracker(s)
    for _ in s.steps():
        x = s.mix(x + s.update(x, tracked(s.gradients(x))))
    return x


def regularized(s, x):
    """Return the gradients with SGD's weight decay, for algorithms that take the step themselves."""
    groups = s.replicas[0].optimizers[0].param_groups  # one for each tensor
    decay = torch.cat([torch.full_like(one["params"][0], one["weight_decay"]).flatten() for one in groups])
    return s.gradients(x) + decay * x


def momentum_tracking(s, x, momentum):
    """Takezawa et al. 2023, algorithm 1, from zeros."""
    u, tracked = 0, tracker(s)
    for _ in s.steps():
        u = s.kept(momentum * u + regularized(s, x), u)
        x = s.mix(x) - s.lr * tracked(u)
    return x


def qg_dsgdm(s, x, momentum, decay=None, nesterov=False):
    """Lin et al. 2021, algorithm 1. A step with the learning rate 0 leaves the buffer."""
    buffer, mu = 0, momentum if decay is None else decay
    for _ in s.steps():
        g = regularized(s, x)
        m = momentum * buffer + g
        x, old = s.mix(x - s.lr * s.kept(g + momentum * m if nesterov else m, 0)), x
        buffer = s.kept(mu * buffer + (1 - mu) * (old - x) / s.lr, buffer) if s.lr else buffer
    return x


def decentlam(s, x, momentum):
    """Yuan et al. 2021, algorithm 2, with m times the learning rate: a new rate does not scale older steps."""
    m = 0
    for _ in s.steps():
        m = s.kept(momentum * m + x - s.mix(x - s.lr * regularized(s, x)), m)
        x = s.kept(x - m, x)
    return x


def in_rounds(s, x, outer_step):
    """Take local steps, and end each round at `outer_step(its start, its end)`."""
    slow = x
    for _ in s.steps():
        x = x + s.update(x, s.gradients(x))
        if s.gossips:
            new = outer_step(slow, x)
            x, slow = s.kept(new, x), s.kept(new, slow)
    return x


def step_present(s, outer, theta):
    """Take a step of torch's SGD with momentum in the rows of theta that are present."""
    old, momentum = theta.clone(), outer.state[theta].get("momentum_buffer", 0 * theta).clone()
    outer.step()
    theta.copy_(s.kept(theta, old))
    outer.state[theta]["momentum_buffer"] = s.kept(outer.state[theta]["momentum_buffer"], momentum)


def pseudo_gradients(s, compressor, decay):
    """Return the function that gives a round's mean change; compressed as in Thérien et al. 2025."""
    error = 0

    def compressed(slow, fast):
        nonlocal error
        error = decay * error + slow - fast
        error = error - (sent := compressor(error))
        return sent.mean(0).repeat(len(sent), 1)

    return compressed if compressor else lambda slow, fast: slow - s.mix(fast)


def diloco(s, x, outer_lr, momentum):
    """Douillard et al. 2023, algorithm 1: the outer optimizer is torch's SGD with Nesterov momentum."""
    theta = x.clone()
    outer = torch.optim.SGD([theta], outer_lr, momentum, nesterov=True)

    def outer_step(slow, fast):
        theta.grad = slow - s.mix(fast)
        step_present(s, outer, theta)
        return theta.clone()

    return in_rounds(s, x, outer_step)


def streaming_diloco(s, x, fragments, delay, keep, outer_lr, momentum, compressor=None, decay=None):
    """Douillard et al. 2025. Of two fragments, one is the first weight and the other all the rest."""
    parts = torch.arange(x.shape[1]).split([20, 19] if fragments == 2 else 39)
    thetas = [x[:, part] for part in parts]
    turns = cycle(
        zip(parts, thetas, [torch.optim.SGD([one], outer_lr, momentum, nesterov=True) for one in thetas], strict=True)
    )
    past, changes = [], cycle([pseudo_gradients(s, compressor, decay) for _ in parts])
    for _ in s.steps():
        x = x + s.update(x, s.gradients(x))
        past.append(s.kept(x, torch.nan))
        if s.gossips:
            part, theta, outer = next(turns)
            sent = x.where(past[-1 - delay].isnan(), past[-1 - delay])  # who was absent then sends what it has now
            theta.grad = next(changes)(theta, sent[:, part])
            step_present(s, outer, theta)
            x = s.kept(x.index_copy(1, part, keep * x[:, part] + (1 - keep) * theta), x)
    return x


def largest(x, share):
    """Keep that share of each row whose magnitudes are largest."""
    return x * (x.abs() >= x.abs().topk(round(share * x.shape[1])).values[:, -1:])


def signs(x):
    return torch.where(x < 0, -1, 1) * x.abs().mean(1, keepdim=True)


def choco(s, x, compressor, gamma, order, start):
    """Koloskova et al. 2019, with the neighbours' copies themselves, and messages only in steps that gossip."""
    known = x if start == "common" else 0 * x
    for t in s.steps():
        v = x + s.update(x, s.gradients(x))
        if s.gossips and (t or order != "consensus"):
            known = known + compressor((x if order == "consensus" else v) - known)
        x = v + gamma * (s.mix(known) - known)
    return x


def sparse_loco(s, x, compressor, decay, outer_lr):
    """Sarfi et al. 2025."""
    error = 0

    def outer_step(slow, fast):
        nonlocal error
        error = decay * error + slow - fast
        error = error - (sent := compressor(error))
        return slow - outer_lr * sent.mean(0)

    return in_rounds(s, x, outer_step)


def noloco(s, x, outer_lr, momentum):
    """Kolehmainen et al. 2025, with equal rates for the group's mean change and the distance from its mean."""
    delta = 0

    def outer_step(slow, fast):
        nonlocal delta
        new = momentum * delta + outer_lr * (s.mix(fast) - s.mix(slow)) - outer_lr * (slow - s.mix(slow))
        delta = s.kept(new, delta)
        return slow + delta

    return in_rounds(s, x, outer_step)


def slowmo(s, x, outer_lr, momentum):
    """Wang et al. 2019, algorithm 1, with the mean learning rate of each round."""
    u = 0

    def outer_step(slow, fast):
        nonlocal u
        if not (lr := sum(s.rates[s.t + 1 - s.H : s.t + 1]) / s.H):
            return s.mix(fast)
        u = s.kept(momentum * u + (slow - s.mix(fast)) / lr, u)
        return slow - outer_lr * lr * u

    return in_rounds(s, x, outer_step)


def relay_sgd(s, x):
    """Vogels et al. 2021, algorithm 1: a message and a count on every edge. It averages what has arrived."""
    messages = {}

    def total(i, own, but=None):
        got = [message for (sender, to), message in messages.items() if to == i and sender != but]
        return own + sum(m for m, _ in got), 1 + sum(count for _, count in got)

    for _ in s.steps():
        x = x + s.update(x, s.gradients(x))
        if s.gossips:
            messages = {(i, j): total(i, x[i], but=j) for i, j in s.W.nonzero().tolist() if i != j}
            x = torch.stack([torch.div(*total(i, w)) for i, w in enumerate(x)])
    return x


def push_sum(s, x, least_mass):
    """Assran et al. 2019, algorithm 1, with the mass as a last column. It returns the de-biased models.

    Where single messages are lost, each edge has the sender's running total, and the last one that its receiver saw.
    """
    x = torch.cat([x, x.new_ones(len(x), 1)], dim=1)
    totals = seen = x.new_zeros(len(x), *x.shape)
    for _ in s.steps():
        z = x[:, :-1] / x[:, -1:]
        x[:, :-1] += s.update(z, s.gradients(z))
        sent = x * (x[:, -1:] >= least_mass)
        if s.arrives is None:
            x = x - sent + s.mix(sent)
        else:
            totals = totals + s.W[:, :, None] * sent
            now = totals.where(s.arrives[:, :, None], seen)
            x, seen = x - sent + (now - seen).sum(1), now
    return x[:, :-1] / x[:, -1:]


# Gradient methods return one replica's gradient.


def unit(v):
    return normalize(v, dim=0, eps=1e-300)


def across(v, other):
    """Return the part of v that is orthogonal to another vector."""
    return v - v.dot(unit(other)) * unit(other)


def plain(s, r, w):
    return r.grad(w)


def sam(s, r, w, rho, milestones=(), rhos=(), loss=cross_entropy):
    """Foret et al. 2021, equations 2 and 3."""
    rho = [rho, *rhos][sum(s.t >= milestone for milestone in milestones)]
    return r.grad(w + rho * unit(r.grad(w, loss)), loss)


def usam(s, r, w, rho):
    """Andriushchenko & Flammarion 2022."""
    return r.grad(w + rho * r.grad(w))


def unified_sam(s, r, w, rho, lam):
    """Oikonomou & Loizou 2025; their steps count from 1."""
    lam, g = 1 - 1 / (s.t + 1) if lam == "1-1/t" else lam, r.grad(w)
    return r.grad(w + rho * ((1 - lam) * g + lam * unit(g)))


def share_of(chosen):
    """Return the part of the mini-batch's mean loss that the chosen examples have."""
    return lambda logits, y: cross_entropy(logits, y, reduction="none")[chosen].sum() / len(y)


def clip(g, limit):
    return g * min(1, limit / (g.norm() + 1e-6))


def dp_sgd(s, r, w, max_grad_norm, noise_multiplier, **_):
    """Abadi et al. 2016, algorithm 1. The mini-batch's padding comes last."""
    i = s.replicas.index(r)
    each = (r.grad(w, lambda out, y, k=k: cross_entropy(out[k], y[k])) for k in range(s.sampler.sizes(s.t)[i]))
    noise = noise_multiplier * max_grad_norm * s.normal("privacy", i)
    return (sum(clip(g, max_grad_norm) for g in each) + noise) / s.sampler.batch_size


def decor(s, r, w, max_grad_norm, noise_std, edge_noise_std, **_):
    """Allouah et al. 2024, algorithm 1."""
    i, edges = s.replicas.index(r), s.graph.triu(1).nonzero().tolist()
    shared = sum(((i == a) - (i == b)) * s.normal("edge noise", k) for k, (a, b) in enumerate(edges))
    return clip(r.grad(w), max_grad_norm) + noise_std * s.normal("privacy", i) + edge_noise_std * shared


def m_sam(s, r, w, rho, m):
    """Foret et al. 2021, section 4.1."""
    return sum(sam(s, r, w, rho, loss=share_of(part)) for part in torch.arange(len(r.y)).split(m))


def asam(s, r, w, rho, convention, xi=0.0):
    """Kwon et al. 2021, with the norm 2 and the element-wise operator T."""
    parts = zip(r.leaves, r.split(w), strict=True)
    T = torch.cat([v.abs() + xi if convention == "all" or "weight" in name else v**0 for name, v in parts])
    return r.grad(w + rho * T * unit(T * r.grad(w)))


def fisher_sam(s, r, w, gamma, eta):
    """Kim et al. 2022."""
    g = r.grad(w)
    inverse = 1 / (1 + eta * g**2)
    return r.grad(w + gamma * inverse * g / g.dot(inverse * g).sqrt())


def gsam(s, r, w, rho_max, rho_min, alpha):
    """Zhuang et al. 2022, algorithm 1. The radius is linear in the rate, and rho_min at the run's last one."""
    most, last = max(s.rates), s.rates[-1]
    rho = rho_min + (rho_max - rho_min) * (s.lr - last) / (most - last) if most > last else rho_max
    perturbed = sam(s, r, w, max(rho, 0))
    return perturbed - alpha * across(r.grad(w), perturbed)


def look_sam(s, r, w, rho, k, alpha, projection):
    """Liu et al. 2022, algorithm 1."""
    parts = r.split if projection == "tensor" else lambda vector: [vector]
    g = r.grad(w)
    if s.t % k and "v" not in r.memory:  # it was absent at every SAM step so far
        return g
    if s.t % k:
        return g + alpha * torch.cat([h.norm() * unit(v) for h, v in zip(parts(g), r.memory["v"], strict=True)])
    perturbed = sam(s, r, w, rho)
    r.memory["v"] = list(map(across, parts(perturbed), parts(g)))
    return perturbed


def vasso(s, r, w, rho, theta):
    """Li & Giannakis 2023; the average starts at the gradient of step 0, or at 0 in who is absent then."""
    g = r.grad(w)
    r.memory["d"] = (1 - theta) * r.memory.get("d", 0 if s.t else g) + theta * g
    return r.grad(w + rho * unit(r.memory["d"]))


def ssam(s, r, w, rho, ascent):
    """Tan et al. 2025."""
    return r.grad(w).norm() * unit({"sam": sam, "usam": usam}[ascent](s, r, w, rho))


def imb_sam(s, r, w, rho, tail_weight, tail):
    """Zhou et al. 2023; `tail` are the rare classes."""
    rare = torch.isin(r.y, torch.tensor(tail))
    return r.grad(w, share_of(~rare)) + tail_weight * sam(s, r, w, rho, loss=share_of(rare))


def csam(s, r, w, rho, gamma, detach_weight):
    """Tan et al. 2025: the outer loss is -(1 + p)^-gamma log p where p > 1/2."""

    def calibrated(logits, y):
        losses = cross_entropy(logits, y, reduction="none")
        p = (-losses.detach() if detach_weight else -losses).exp()
        return torch.where(p > 0.5, losses / (1 + p) ** gamma, losses).mean()

    return r.grad(w + rho * unit(r.grad(w)), calibrated)


def tram(s, r, w, target, d_scale):
    """Sherborne et al. 2024: ASAM's step, as long as KL(target || current)."""
    with torch.no_grad():
        then, now = (r.logits(at).log_softmax(1) for at in (r.memory.setdefault("target", s.start[0]), w))
    if target == "previous":
        r.memory["target"] = w
    return asam(s, r, w, d_scale * kl_div(now, then, reduction="batchmean", log_target=True), "all")


def rsgs(s, r, w, rho, alpha, margin, scale):
    """GSAM on the entropy of the predictions that are confident, filtered twice as in SAR (Niu et al. 2023)."""

    def entropies(logits):
        return torch.special.entr((scale * logits).softmax(1)).sum(1)

    def confident(at):
        return entropies(logits := r.logits(at)) < margin * math.log(logits.shape[1])

    if not (sure := confident(w)).any():
        return 0 * w
    g = r.grad(w, lambda logits, _: entropies(logits)[sure].mean())
    if not (still := sure & confident(worst := w + rho * unit(g))).any():
        return 0 * w
    perturbed = r.grad(worst, lambda logits, _: entropies(logits)[still].mean())
    return perturbed - alpha * across(g, perturbed)


# Optimizers return torch optimizers for the named tensors. Their rate is a factor on that of the step.


def groups(leaves, weight_decay, decay):
    return [{"params": [w], "weight_decay": weight_decay * (decay == "all" or w.dim() > 1)} for w in leaves.values()]


def sgd(leaves, momentum=0.0, nesterov=False, weight_decay=0.0, decay="all"):
    return [torch.optim.SGD(groups(leaves, weight_decay, decay), 1.0, momentum, nesterov=nesterov)]


def adamw(leaves, beta1, beta2, eps, weight_decay, decay):
    return [torch.optim.AdamW(groups(leaves, weight_decay, decay), 1.0, (beta1, beta2), eps)]


def of_torch(leaves, kind, options):
    return [getattr(torch.optim, kind)(leaves.values(), lr=1.0, **options)]


def projected_sgd(named, radius, leaves):
    def project(*_):
        for name in leaves:
            named[name].data *= min(1, radius / named[name].data.norm())

    (optimizer,) = sgd(named)
    optimizer.register_step_post_hook(project)
    return [optimizer]


class Lamb(torch.optim.Optimizer):
    """You et al. 2020, algorithm 2."""

    @torch.no_grad()
    def step(self):
        for group in self.param_groups:
            (w,), (beta1, beta2) = group["params"], group["betas"]
            t, m, v = self.state[w].get("moments", (0, 0, 0))
            t, m, v = t + 1, beta1 * m + (1 - beta1) * w.grad, beta2 * v + (1 - beta2) * w.grad**2
            self.state[w]["moments"] = t, m, v
            r = m / (1 - beta1**t) / ((v / (1 - beta2**t)).sqrt() + group["eps"]) + group["weight_decay"] * w
            w -= group["lr"] * w.norm() * normalize(r.flatten(), dim=0).view_as(w)


def lamb(leaves, beta1, beta2, eps, weight_decay, decay):
    return [Lamb(groups(leaves, weight_decay, decay), {"lr": 1.0, "betas": (beta1, beta2), "eps": eps})]


def grouped(leaves, parameters, optimizer, lr_factor, rest):
    chosen = {name: w for name, w in leaves.items() if any(fnmatchcase(name, pattern) for pattern in parameters)}
    (own,) = optimizer(chosen)
    for group in own.param_groups:
        group["lr"] = lr_factor
    return [own, *rest({name: w for name, w in leaves.items() if name not in chosen})]


# Gossips return what a step with gossip makes of x.


def once(s, x):
    return s.round(x)


def partial(s, x, share):
    """Koloskova et al. 2019."""
    return x + share * (s.round(x) - x)


def adaptive(s, x, power, start, least):
    """Wang & Johansson 2026."""
    return partial(s, x, 1 if s.t < start else (1 - least) * (s.lr / max(s.rates)) ** power + least)


def repeated(s, x, times):
    for _ in range(times):
        x = s.round(x)
    return x


def until(s, x, trace_xi, most):
    """Kong et al. 2021. As documented, dsgd also stops once a further round has not brought the replicas nearer."""
    before = float("inf")
    for _ in range(most):
        x = s.round(x)
        now = x[s.present].var(0, correction=0).sum() if any(s.present) else 0
        if now <= trace_xi or now >= (1 - 1e-6) * before:
            break
        before = now
    return x


def phases(s, x, gossips, starts):
    return gossips[sum(s.t >= start for start in starts)](s, x)


# Learning rates return the rate of each step.


def constant(steps, lr):
    return [lr] * steps


def scheduled(steps, lr, kind, options):
    """Return the rates of one of torch's schedulers."""
    optimizer = torch.optim.SGD([torch.zeros(1)], lr)
    scheduler, rates = getattr(torch.optim.lr_scheduler, kind)(optimizer, **options), []
    for _ in range(steps):
        rates += scheduler.get_last_lr()
        optimizer.step()
        scheduler.step()
    return rates


def warming(warmup, floor):
    return torch.linspace(floor, 1, warmup + 1, dtype=torch.float64)[:-1].tolist()


def multistep(steps, lr, warmup, floor, milestones, decay):
    rates = scheduled(steps, lr, "MultiStepLR", {"milestones": [round(m * steps) for m in milestones], "gamma": decay})
    return [rate * factor for rate, factor in zip(rates, warming(warmup, floor), strict=False)] + rates[warmup:]


def multistep_from_zero(steps, lr, warmup, floor, from_zero):
    rates = multistep(steps, lr, 0, floor, (0.4, 0.8), 0.1)
    return [rate * min(1, max(floor, step / warmup)) for step, rate in enumerate(rates)]


def cosine(steps, lr, warmup, floor, final):
    falling = scheduled(steps - warmup, lr, "CosineAnnealingLR", {"T_max": steps - warmup, "eta_min": final * lr})
    return [lr * factor for factor in warming(warmup, floor)] + falling


def wsd(steps, lr, warmup, floor, final, cooldown):
    length = min(round(cooldown * steps), steps - warmup)
    falling = scheduled(length, lr, "LinearLR", {"start_factor": 1.0, "end_factor": final, "total_iters": length})
    return [lr * factor for factor in warming(warmup, floor)] + [lr] * (steps - warmup - length) + falling


def linear_in_epochs(steps, lr, warmup_epochs, cooldown):
    return wsd(steps, lr, steps_in(warmup_epochs), 0.1, 0.0, cooldown)


def steps_in(epochs):
    return math.ceil(epochs * 48 / (4 * 6))  # the cases' examples, replicas and batch size


def multistep_in_epochs(steps, lr, warmup_epochs, milestone_epochs):
    return multistep(steps, lr, steps_in(warmup_epochs), 0.1, [steps_in(m) / steps for m in milestone_epochs], 0.1)


def scheduled_in_epochs(steps, lr, kind, options, interval):
    return [rate for rate in scheduled(steps, lr, kind, options) for _ in range(steps_in(1))][:steps]


def cosine_in_epochs(steps, lr, warmup_epochs):
    return cosine(steps, lr, steps_in(warmup_epochs), 0.1, 0.0)
