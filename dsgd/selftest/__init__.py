"""The self-test of `dsgd doctor --gpu`: small runs that show whether a machine's GPUs give the right numbers.

Each check runs in a process of its own, since a CUDA error ends a process's use of its GPU, and a broken driver or link
hangs. The calling process never imports torch. `checks.py` has the table of checks.
"""
