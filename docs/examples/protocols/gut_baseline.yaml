# The D-SGD baseline of Global Update Tracking (GUT): Aketi et al. 2023, arXiv 2305.04792.
# Settings of aparna-aketi/global_update_tracking at 7f2975b, test.sh.
#
# Departures:
# - GUT itself is not built in. A plug-in can add it as a custom algorithm.
# - The code evaluates the nodes after 51 further gossip steps. The averaged model comes closest to those.
# - The code's EvoNorm has a hard sigmoid and 8 groups, in every layer. `evo` has a sigmoid with a learned slope and up
#   to 32 groups, and group normalization before each residual sum. A ReLU follows that sum only here.
# - The code ends each epoch with a mini-batch of 21, so it takes 19,600 steps where this takes 19,532.
# - The code divides the images by about 0.20, and dsgd by their standard deviation, about 0.25.
task: {name: cifar10, partition: {name: grouped_dirichlet, alpha: 0.1, equal_sizes: true}}
augment: [crop, flip]
model: {name: resnet20, norm: evo}
n: 16
topology: ring
algorithm: combine_then_adapt
learning_rate: {name: multistep, lr: 0.1, milestone_epochs: [100, 150]}
batch_size: 32
epochs: 200
