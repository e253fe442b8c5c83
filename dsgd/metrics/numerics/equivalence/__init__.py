"""Measure the equivalence: compare the expected gradient of D-SGD with that of average-direction SAM."""
