"""Hooks do the optional jobs between a run's steps. A new one is a subclass of `Hook`, and an entry of `HOOKS`."""

from dsgd.training.hooks.advice import Advice
from dsgd.training.hooks.component_state import ComponentState
from dsgd.training.hooks.early_stopping import StopEarly
from dsgd.training.hooks.hook import Hook as Hook
from dsgd.training.hooks.keep_best import KeepBest
from dsgd.training.hooks.messages import MessageAges, Traffic

# Columns, refusals and warnings come in this order.
HOOKS: tuple[type[Hook], ...] = (ComponentState, Advice, MessageAges, Traffic, KeepBest, StopEarly)
