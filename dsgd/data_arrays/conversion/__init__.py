"""Turn examples, labels and tokens into checked arrays, for all readers."""
