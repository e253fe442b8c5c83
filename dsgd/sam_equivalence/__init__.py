"""Measure on any run how much of D-SGD average-direction SAM explains, and how that scales with the batch.

This package plans the runs, estimates over seeds, and words the answer. The SAM twins step in `dsgd.training.twins`,
and the fraction explained is the metric `dsgd.metrics.explained`.
"""
