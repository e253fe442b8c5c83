"""Name the network of simulated seconds, and state the computing time that they assume."""

from __future__ import annotations

from collections.abc import Iterable


class NetworkLabel(str):
    """A network's name, with its `computing` time in words, such as "10 ms per step"; empty if that is unknown."""

    __slots__ = ("computing",)
    computing: str

    def __new__(cls, name: str, computing: str = "") -> NetworkLabel:
        label = super().__new__(cls, name)
        label.computing = computing
        return label


def computing_notes(names: Iterable[str]) -> list[str]:
    """Return the sentence that states the computing time on these networks; none if no label tells it."""
    by_time: dict[str, dict[str, None]] = {}
    for name in filter(None, names):
        time = name.computing if isinstance(name, NetworkLabel) else ""
        by_time.setdefault(time, {})[name] = None
    phrases = []
    for time, networks in by_time.items():
        if time:
            phrases.append(time if len(by_time) == 1 else f"{time} on {' and '.join(networks)}")
    return [f"Computing is assumed to take {'; '.join(phrases)}."] if phrases else []
