"""Data sets made of another one: with noise, a long tail, drift or a validation set."""
