# Epidemic Learning (EL-Local): de Vos et al. 2023, arXiv 2310.01972.
# Settings of sacs-epfl/decentralizepy at a5d46be, tutorial/EpidemicLearning.
#
# Departures:
# - The code trains GN-LeNet, which has these channels, but 5 x 5 kernels and group normalization. Pass it with --model.
# - The code divides the images by 0.5, and dsgd by their standard deviation, about 0.25.
# - The code reshuffles a shard in each round, and dsgd after each pass over it.
task: {name: cifar10, partition: {name: dirichlet, alpha: 0.1}}
model: {name: cnn, channels: [32, 32, 64], activation: relu, pooling: max}
n: 16
topology: {schedule: {name: epidemic_local, neighbours: 7}}
algorithm: adapt_then_combine
lr: 0.05
batch_size: 5
rounds: 80
local_steps: 10
measure_every: 200  # 20 rounds
evaluation: full  # each node on the whole test set
