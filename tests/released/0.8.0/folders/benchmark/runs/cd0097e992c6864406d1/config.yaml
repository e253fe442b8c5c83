name: benchmark
task:
  name: least_squares
  dimension: 3
  smoothness: 1.0
  condition: 4.0
  zeta: 1.0
  distance: 1.0
  hessians: random
  split: null
  partition: {name: iid}
model: {name: linear, bias: false, init: zeros, outputs: 1}
topology:
  graph: {name: ring, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 4
  schedule: {name: static}
algorithm: {name: Leaky, beta: 0.9}
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.0, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.4}
twins: []
batch_size: full
gradient_noise: 0.1
steps: 4
seed: 2
dtype: float64
not_finite: stop
measure_every: null
snapshot_every: 0
metrics:
- {name: optimum, every: null, weight_decay: null}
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
