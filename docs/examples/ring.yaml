# The run of `make demo`: a small tanh network on the digits, at a rate where the ring reaches its edge of stability.
task: digits
topology: {graph: ring, n: 16}
learning_rate: {lr: 0.5}
batch_size: 32
steps: 300
