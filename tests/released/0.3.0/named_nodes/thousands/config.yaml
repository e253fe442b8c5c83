name: thousands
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
  graph: {name: cities.csv, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 4
  schedule: {name: static}
algorithm: consensus
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.0, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.1}
twins: []
batch_size: 2
gradient_noise: 0.0
steps: 6
seed: 0
dtype: float32
not_finite: stop
measure_every: 2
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
all_reduce: false
plain: false
fair_twins: false
deterministic: false
epochs: null
optimizer_state: local
borrow_preconditioner: false
local_parameters: []
own_tests: false
keep_best: ''
links:
  name: table
  absent_in: thousands-away.csv
  present_in: []
network: {name: wan, step_time: '10 ms', latency: '35 ms', bandwidth: '100 Mbit/s', upload: null, download: null, link_bandwidth: unlimited,
  spread: 0.0, stragglers: 0.0, slower: 2.5, nodes: thousands-nodes.csv, time_unit: null, rate_unit: null}
attack: {name: none}
aggregation: {name: weighted_mean}
seconds: null
checkpoint_every: 3
on_full_disk: continue
backend: {name: local, device: auto}
