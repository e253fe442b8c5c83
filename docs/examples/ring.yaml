# The run of `make demo`: a small tanh network on the digits, whose sharpness the ring drives down to its stability threshold.
task: digits
topology: {graph: ring, n: 16}
learning_rate: {lr: 0.5}
batch_size: 32
steps: 120
