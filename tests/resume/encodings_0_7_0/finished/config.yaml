name: digits
task:
  name: digits
  train_size: 24
  test_size: 8
  split: 0
  centred: false
  partition: {name: index_lists, file: lists.json}
model:
  name: mlp
  widths: [2]
  activation: tanh
  norm: none
  init: uniform
topology:
  graph: {name: graph.edgelist, seed: 0}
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
steps: 8
seed: 0
dtype: float64
not_finite: stop
measure_every: 4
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
  absent_in: absent.csv
  present_in: []
  legacy: false
network:
  name: lan
  step_time: '10 ms'
  latency: latency.csv
  bandwidth: '1 Gbit/s'
  upload: null
  download: null
  link_bandwidth: unlimited
  spread: 0.0
  stragglers: 0.0
  slower: 2.5
  nodes: null
  time_unit: null
  rate_unit: null
  collective: multi_hop
  latency_column: null
  bandwidth_column: null
  round_trip: false
  names: []
  gaps: refuse
  legacy: false
  latency_spread: 0.0
attack: {name: none}
aggregation: {name: weighted_mean}
seconds: null
early_stopping: null
fusion: auto
lr_scaling: null
max_staleness: null
rounds: null
local_epochs: null
evaluation: auto
tokens: null
checkpoint_every: 200
on_full_disk: continue
checkpoint_minutes: 10.0
final_state_mb: 32.0
backend: {name: local, device: auto}
