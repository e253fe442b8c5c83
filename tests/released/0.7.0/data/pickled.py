"""Results without folders. 0.7.0 wrote results.pickle by `python pickled.py`, after `python runs.py`."""

import pickle
from pathlib import Path

import dsgd
from runs import runs

NAMES = ("spellings", "lags", "attack", "custom_attack", "refitted", "windows")

if __name__ == "__main__":
    Path("results.pickle").write_bytes(pickle.dumps({name: dsgd.train(runs()[name]) for name in NAMES}))
