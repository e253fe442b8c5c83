# The recipe of DSGD-AC (docs/examples/protocols/dsgd_ac.yaml) on a static ring, small enough for one core-hour.
# Question: is D-SGD's test accuracy higher than centralized SGD's at the same learning rate, on seeds 0 to 4?
# The sizes come from a pilot on seed 100, judged by its time and training loss alone.
# Other learning rates for centralized SGD would exceed the hour, so the command has --lr-factors none.
task: {name: fashion_mnist, train_size: 4096}
model: {name: cnn, channels: [16, 32], activation: relu, norm: batch, pooling: max}
running_statistics: recalibrate
n: 8
topology: ring
algorithm: consensus
gossip: {name: adaptive, power: 3, start: 80}  # the steps of the warm-up
optimizer: {name: sgd, momentum: 0.9, weight_decay: 0.0005, decay: weights}
learning_rate: {name: cosine, lr: 0.1, warmup_epochs: 2.5, floor: 0.1}
batch_size: 16
epochs: 50
