"""The work of the commands that train: run, resume, study and bench."""
