name: relay_0_2_0
task:
  name: digits
  train_size: null
  test_size: 360
  split: 0
  centred: false
  partition: {name: iid}
model:
  name: mlp
  widths: [1]
  activation: tanh
  norm: none
  init: uniform
topology:
  graph: {name: binary_tree, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 5
  schedule: {name: static}
algorithm: relay_sgd
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.0, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.1}
twins: []
batch_size: 4
gradient_noise: 0.0
steps: 8
seed: 0
dtype: float64
not_finite: stop
measure_every: 50
snapshot_every: 0
metrics:
- {name: consensus, every: null, offsets: false}
running_statistics: mix
starts: same
pretraining: {name: scratch, seed: null}
loss: {name: of_task}
augment: []
clip_norm: 0.0
micro_batch_size: 0
precision: full
compile: false
checkpoint_every: 0
on_full_disk: continue
backend: {name: local, device: auto}
