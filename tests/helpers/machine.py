"""Hide the machine's settings and home folder from the tests, and from the processes that they start."""

import atexit
import os
import shutil
import tempfile
from pathlib import Path

# The beginnings of the variables that dsgd, or a package on its behalf, reads.
HIDDEN = (
    *("DSGD_", "RAY_", "WANDB_", "MLFLOW_", "AWS_", "FSSPEC_"),
    *("WORLD_SIZE", "RANK", "LOCAL_RANK", "MASTER_ADDR", "MASTER_PORT"),
    *("NCCL_SOCKET_IFNAME", "GLIBC_TUNABLES", "NVIDIA_TF32_OVERRIDE", "TORCH_ALLOW_TF32_CUBLAS_OVERRIDE"),
    *("XDG_CONFIG_HOME", "XDG_DATA_HOME", "MPLBACKEND", "MPLCONFIGDIR", "MATPLOTLIBRC"),
    *("COLUMNS", "LINES", "NO_COLOR", "FORCE_COLOR", "TERM"),
)
OF_THE_TESTS = ("DSGD_CHAOS", "DSGD_FUZZ", "DSGD_IMAGE", "DSGD_SIMULATED_", "DSGD_WEED")
# Downloads, matplotlib's list of fonts, and where pip finds and keeps packages.
SHARED_WITH_HOME = (".cache", ".pip", ".config/pip", ".local/lib")
REAL_DATA = "TESTS_REAL_DSGD_DATA"  # keeps DSGD_DATA for the fixture `installed_data`


def hide():
    """Remove the variables, and give this process a new home folder."""
    os.environ.setdefault(REAL_DATA, os.environ.get("DSGD_DATA", ""))
    for name in [*os.environ]:
        if name.startswith(HIDDEN) and not name.startswith(OF_THE_TESTS):
            del os.environ[name]
    os.environ["TERM"] = "xterm"

    home = Path(tempfile.mkdtemp(prefix="home-"))
    atexit.register(shutil.rmtree, home, ignore_errors=True)
    for name in SHARED_WITH_HOME:
        if (Path.home() / name).exists():
            (home / name).parent.mkdir(exist_ok=True)
            (home / name).symlink_to(Path.home() / name)
    os.environ["HOME"] = str(home)
