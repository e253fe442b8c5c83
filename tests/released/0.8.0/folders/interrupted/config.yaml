name: interrupted
task:
  name: digits
  train_size: 48
  test_size: 16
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
  graph: {name: ring, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 4
  schedule: {name: static}
algorithm: consensus
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.9, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.1}
twins: []
batch_size: 4
gradient_noise: 0.0
steps: 20
seed: 0
dtype: float64
not_finite: stop
measure_every: null
snapshot_every: 0
metrics:
- {name: consensus, every: null, offsets: false}
- name: accuracy
  train_examples: 10000
  every: null
  replicas: true
  replica_examples: 0
  exact: []
  sample: 256
  only_sample: false
  final_twins: []
  each_example: false
- {name: running_loss, every: null}
running_statistics: mix
starts: same
pretraining: {name: scratch, seed: null}
loss: {name: of_task}
augment: []
clip_norm: 0.0
micro_batch_size: 0
precision: full
compile: false
all_reduce: false
plain: false
fair_twins: true
deterministic: false
epochs: null
optimizer_state: local
borrow_preconditioner: false
local_parameters: []
own_tests: false
keep_best: ''
links: {name: reliable}
network: null
attack: {name: none}
aggregation: {name: weighted_mean}
seconds: null
early_stopping: null
fusion: auto
lr_scaling: null
max_staleness: null
rounds: null
local_epochs: null
evaluation: light
tokens: null
whole_rounds: true
checkpoint_every: 0
on_full_disk: continue
checkpoint_minutes: 10.0
final_state_mb: 32.0
backend: {name: local, device: auto}
