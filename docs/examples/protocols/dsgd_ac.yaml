# DSGD-AC: Wang & Johansson 2026, arXiv 2602.02899.
# Settings of WangZesen/decent-sam-grc at 4ad794d, image-cifar: one cell of its grid of jobs.
# Its other graphs are topology=base_k and topology=complete, each with n=8. Its baseline is gossip=once.
#
# Departures:
# - The code trains WRN-16-8, which has about as many parameters as this ResNet-18. Pass a WRN with --model.
# - The code's weight decay reads the parameters after gossip, and dsgd's reads them before.
# - The code recalibrates batch statistics on a whole augmented epoch, and dsgd on 10,000 examples.
# - The code drops each epoch's last mini-batch, so it takes 78,000 steps where this takes 78,125.
# - The code divides the images by about 0.20, and dsgd by their standard deviation, about 0.25.
task: cifar10
augment: [crop, flip]
model: {name: resnet18, norm: batch}
running_statistics: recalibrate
precision: bf16
n: 8
topology: one_peer_ring
algorithm: consensus
gossip: {name: adaptive, power: 3, start: 3907}  # the steps of the warm-up; rescale them with n, batch_size and the data
optimizer: {name: sgd, momentum: 0.9, weight_decay: 0.0005, decay: weights}
learning_rate: {name: cosine, lr: 0.1, warmup_epochs: 10, floor: 0.1}
batch_size: 16
epochs: 200
