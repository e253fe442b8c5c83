"""Adapted from docs/guides/landscapes.md: landscapes and spectra of results and folders, and the head's curvature."""

import dsgd

task, model = {"name": "digits", "train_size": 32, "test_size": 16}, {"name": "mlp", "widths": [2]}
small = {"task": task, "model": model, "n": 4, "lr": 0.5, "batch_size": 4, "steps": 3, "dtype": "float64"}
ring = dsgd.train(topology="ring", twins=["centralized"], out="runs/ring", **small)

spectrum = ring.measure("spectrum", examples=16, products=4, probes=1)
print(f"{spectrum['spectrum_lambda_max']:.8f} {spectrum['spectrum_lambda_min']:.8f}")
print(*(f"{value:.8f}" for value in (*spectrum["spectrum_nodes"], *spectrum["spectrum_weights"])))
print(*(f"{loss:.8f}" for loss in ring.measure("landscape", points=3, examples=16)["landscape_random_loss"]))
head = ring.measure("head_curvature", examples=16)
print(head["head_layer"], f"{head['head_lambda_max']:.8f}")

landscapes = dsgd.plot_landscapes({"ring": ring}, points=3, examples=16, twins=["centralized"])
spectra = dsgd.plot_spectra("runs/ring", products=4, probes=1, examples=16)
print(bool(landscapes.axes), bool(spectra.axes))
