name: digits
task:
  name: digits
  train_size: null
  test_size: 360
  split: 0
  centred: false
  partition: {name: shards}
model:
  name: mlp
  widths: [2]
  activation: tanh
  norm: none
  init: uniform
topology:
  graph: {name: complete, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 5
  schedule: {name: static}
algorithm: {name: dac, peers: 2, tau: 3.0}
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.0, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.1}
twins: []
batch_size: 4
gradient_noise: 0.0
steps: 21
seed: 0
dtype: float64
not_finite: stop
measure_every: 7
snapshot_every: 0
metrics:
- {name: consensus, every: null, offsets: false}
- name: accuracy
  train_examples: 10000
  every: null
  replicas: true
  replica_examples: 0
  light: null
  sample: 256
  only_sample: false
  final_twins: []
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
links: {name: reliable}
network:
  name: wan
  step_time: '10 ms'
  latency: '35 ms'
  bandwidth: '100 Mbit/s'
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
checkpoint_every: 200
on_full_disk: continue
checkpoint_minutes: 10.0
final_state_mb: 0.0
backend: {name: local, device: auto}
plugins:
- {file: dac.py, sha256: '71eac35ce46a17d9044ec13af8b45ff2aa57e01825ac349eb0c74ae93ee7dc56', code_sha256: e23f9071adf2c27c0cc6c27135eb4c32a1b49c96b469cdf11fa802321a6e9d2f}
