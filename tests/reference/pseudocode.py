"""Execute the equations of docs/reference/algorithms.md in NumPy, by the notation at the top of that page.

It imports nothing of dsgd, and knows no algorithm.
"""

import math
import re
from itertools import accumulate, combinations, pairwise
from pathlib import Path

import numpy as np

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "algorithms.md"
KEYWORDS = r"(?:if|else|for|in|is|and|not)\b"
# Each rule turns one piece of the notation into Python.
RULES = [
    (r" +#.*", ""),
    (r"^initially:", "if t == 0:"),
    (r"^in each step:", "if True:"),
    (r" mod ", " % "),
    (r"\b(grad|u)_i\(", r"\1_of(i, "),
    (r"\[f\]", "[:, f]"),
    (r"\b([a-z])_([ijk])([ijk])\b", r"\1[\2, \3]"),
    (r"\b([a-z])_([ijk])\b", r"\1[\2]"),
    (r"\bW (?=[\w(])", "W @ "),
    (rf"(\b(?!{KEYWORDS})\w+|[)\]]) (?!{KEYWORDS})(?=[\w(])", r"\1 * "),
    (r"^( +)if (.*):$", r"\1if holds(\2):"),
]


def documented_equations():
    """Return the block of equations of each section of the page that has one."""
    sections = re.split(r"^### ", PAGE.read_text(encoding="utf-8"), flags=re.MULTILINE)[1:]
    blocks = {section.partition("\n")[0]: re.search(r"```text\n(.*?)\n```", section, re.DOTALL) for section in sections}
    return {name: block[1] for name, block in blocks.items() if block}


def as_python(equations):
    """Return the equations as the Python code of one step."""
    lines = []
    for line in equations.splitlines():
        for pattern, replacement in RULES:
            line = re.sub(pattern, replacement, line)
        targets, assigns, value = line.rpartition(" = ")
        if assigns and value.isdigit():
            per_edge = f"{targets.strip()}_ij" in equations
            line = f"{targets} = np.full({'(n, n, d)' if per_edge else '(n, d)'}, float({value}))"
        elif assigns:
            line = f"{targets} = np.copy({value})"
        lines.append(line)
    return "\n".join(lines)


def top_k(x, share):
    places = np.argsort(-np.abs(x), axis=1, kind="stable")[:, : max(1, round(share * x.shape[1]))]
    kept = np.zeros_like(x)
    np.put_along_axis(kept, places, np.take_along_axis(x, places, axis=1), axis=1)
    return kept


def sign(x):
    return np.where(x < 0, -1, 1) * np.abs(x).mean(axis=1, keepdims=True)


def split_into_fragments(sizes, count):
    """Return the coordinates of each fragment: of the splits with the smallest largest fragment, the latest."""
    *inner, d = accumulate(sizes)
    splits = [[np.arange(*ends) for ends in pairwise([0, *cuts, d])] for cuts in combinations(inner, count - 1)]
    return min(reversed(splits), key=lambda fragments: max(map(len, fragments)))


class Sgd:
    """The optimizers of n replicas."""

    def __init__(self, n, momentum=0.0, weight_decay=0.0):
        self.buffers, self.momentum, self.weight_decay = [0.0] * n, momentum, weight_decay

    def update(self, i, g, w, lr):
        self.buffers[i] = self.momentum * self.buffers[i] + g + self.weight_decay * w
        return -lr * self.buffers[i]


def execute(equations, parameters, w, *, H, rates, matrices, gradient, sgd, sizes, mask, events):
    """Return the replicas' parameters (n, d) after one step for each learning rate in `rates`.

    Args:
        parameters: Those of the algorithm, with a function of a matrix as its `compressor`.
        matrices: The mixing matrix of each communication round.
        gradient: A function (i, k, w) that returns the gradient at w on replica i's k-th mini-batch.
        sgd: The arguments of the optimizer.
        sizes: The size of each tensor of the model.
        mask, events: The functions that the page names so.
    """
    n, d = w.shape
    optimizer, batches_used = Sgd(n, **sgd), [0] * n
    points = {}  # at which each replica took its last gradient
    fragments = split_into_fragments(sizes, parameters.get("fragments", 1))

    def grad_of(i, point):
        points[i] = point.copy()
        batches_used[i] += 1
        return gradient(i, batches_used[i] - 1, point)

    def u_of(i, g):
        return optimizer.update(i, g, points[i], names["lr"])

    names = parameters | {
        "w": w.copy(),
        "n": n,
        "d": d,
        "H": H,
        "replicas": range(n),
        "weight_decay": optimizer.weight_decay,
        "grad": lambda x: np.stack([grad_of(i, x[i]) for i in range(n)]),
        "u": lambda g: np.stack([u_of(i, g[i]) for i in range(n)]),
        "mean": lambda x: np.tile(x.mean(axis=0), (n, 1)),
        "norm": lambda x: np.linalg.norm(x, axis=1, keepdims=True),
        "min": np.minimum,
        "floor": math.floor,
        "Q": parameters.get("compressor"),
        "N": lambda i: set(np.flatnonzero(names["W"][i])) - {i},
        "fragment": lambda k: fragments[k],
        "mask": mask,
        "events": events,
        "grad_of": grad_of,
        "u_of": u_of,
        "holds": np.all,  # a number such as the mean learning rate is held for every coordinate
        "np": np,
    }
    step = compile(as_python(equations), PAGE.name, "exec")
    for t, lr in enumerate(rates):
        gossip = (t + 1) % (H // len(fragments)) == 0
        names.update(t=t, lr=lr, gossip=gossip, W=matrices[t // H] if gossip else np.eye(n))
        exec(step, names)
    return names["w"]
