"""An observer that prints a run's advice where no progress is shown."""

from __future__ import annotations

from dsgd.recording.console import say
from dsgd.training.engine.loop import Observer, ObserverTraits
from dsgd.training.engine.measuring_time import SLOW_MEASURING


def _say_advice(event: str, **details: object) -> None:
    if event == SLOW_MEASURING:
        say(str(details["sentence"]))


ADVICE: Observer = ObserverTraits(event=_say_advice)
