"""The parts of the `vmap` kernel, which passes a block of replicas through one unchanged module at once.

`plan` chooses the block size from a `survey` of one plain pass. `block` runs the module under `torch.func.vmap`, and
replaces some of torch's batching rules by those of `layers`, `sequences` and `noise`. Evaluations on a CPU also
take the shortcut of `stages`.
"""
