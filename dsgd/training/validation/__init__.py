"""Refuse a run that cannot work on its data, its model or this machine, before it starts."""
