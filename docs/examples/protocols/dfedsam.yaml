# DFedSAM: Shi et al. 2023, arXiv 2302.04083.
# Settings of a third party's code: EricLoong/da-dpfl at a7f93b8, fedml_dfedsam/cifar10.sh.
#
# Departures:
# - The code evaluates before a round's gossip, and dsgd after it, so the nodes' accuracies are not comparable.
# - The code evaluates on local test sets in every round. For their curve, add
#   'metrics=[consensus, running_loss, {name: accuracy, exact: [own_test_accuracy_replicas_mean]}]'.
# - The code's local test sets have about 100 images. Those of own_tests are as large as the test set allows.
# - The code ends each local epoch with a mini-batch of 116. Here all have 128, and run across epochs.
task: {name: cifar10, partition: {name: balanced_dirichlet, alpha: 0.3}}
augment: [crop, flip]
model: resnet18
n: 100
topology: {schedule: {name: random_pull, neighbours: 10}}
algorithm: adapt_then_combine
gradient: {name: sam, rho: 0.01}
optimizer: {name: sgd, momentum: 0.9}  # the code's --wd never reaches its optimizer
optimizer_state: reset
learning_rate: {name: torch, lr: 0.1, kind: ExponentialLR, options: {gamma: 0.998}, interval: round}
batch_size: 128
rounds: 500
local_epochs: 5
own_tests: true
