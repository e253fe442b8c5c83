"""Run the `dsgd` command with `python -m dsgd`."""

from dsgd.cli import script

if __name__ == "__main__":
    script()
