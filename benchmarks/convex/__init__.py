"""The five convex experiments of docs/examples/convex: their reference numbers, and their CPU times."""
