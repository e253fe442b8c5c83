"""Adapted from docs/reference/equivalence.md: centralized training with AdamW, and the sharpness at a fixed scale."""

import dsgd

task = {"name": "digits", "train_size": 32, "test_size": 16}
run = dsgd.Run(task=task, model={"name": "mlp", "widths": [3], "norm": "layer"}, batch_size=4, dtype="float64")
found = dsgd.equivalence(
    run, n=3, optimizer="adamw", lr=0.02, clip_norm=1, steps=2,
    seeds=1, lr_factors=[2], points=1, examples=16, baseline=False, progress=False,
)
arm = found.arms[12]
print(arm.generalisation, arm.flatness, arm.scale, arm.limited_by_test_set)
for other in ("fair_twin", "centralized_x1", "centralized_x2"):
    names = f"loss_difference_vs_{other}", f"train_loss_{other}", f"compared_sharpness_{other}", f"sharpness_ratio_vs_{other}"
    print(other, *(f"{arm.values[name].estimate:.8f}" for name in names))
