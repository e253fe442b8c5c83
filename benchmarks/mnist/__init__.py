"""The two published experiments on MNIST: the authors' numbers, and plain loops of the same steps."""
