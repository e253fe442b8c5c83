"""Tell what a run will cost, without training it."""
