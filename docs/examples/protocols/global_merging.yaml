# A single global merging: Zhu et al. 2025, arXiv 2507.06542. Needs the extra `hub`.
# Settings of Raiden-Zhu/ICLR-2026-Grokking-in-Decentralized-Learning at 6a5c139,
# configs/examples/figure1_single_merge_resnet18.yaml. Its configs/paper fine-tunes CLIP instead.
#
# Departures:
# - The code's last round averages all nodes. Here, read the averaged model: test_accuracy_mean_model.
# - The code re-estimates that model's batch statistics. Here it has the mean of the nodes' statistics.
# - The code's nodes resample 90 % of the images by their class proportions. Here shards are fixed and disjoint.
# - The code clamps each gradient entry to [-1, 1]. Here gradients are not clipped.
# - The code also rotates images and jitters colours, crops only half of them, and uses ImageNet's normalization.
# - The code's ResNet-18 has He initialization, dropout 0.1 and 1,000 outputs.
task:
  name: hugging_face
  path: zh-plus/tiny-imagenet
  partition: {name: balanced_dirichlet, alpha: 0.1}
augment: [crop, flip]
model: {name: resnet18, norm: batch}
loss: {name: label_smoothing, share: 0.1}
precision: bf16
n: 32
topology: {schedule: {name: random_pull, neighbours: 0.2}}
algorithm: adapt_then_combine
optimizer: {name: sgd, momentum: 0.9, weight_decay: 0.0005}
lr: 0.01
batch_size: 128
rounds: 300
local_steps: 100
