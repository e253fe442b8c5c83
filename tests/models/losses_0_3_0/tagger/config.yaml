name: tagger
task:
  name: Own
  of: list
  sha256: '2572a386390cf81c26fcf6f76b9567a20f504fe8e9a8f8a83b9fab6e5ed5728a'
  partition: {name: iid}
model: {name: Tagger, sha256: '59ad4cda358b6b3499ef802a9c327acbdbf6bbeffde6c78606626ed7e9504abb', smooth: false}
topology:
  graph: {name: ring, seed: 0}
  weights: auto
  allow_disconnected: false
  n: 2
  schedule: {name: static}
algorithm: consensus
local_steps: 1
gossip: {name: once}
gradient: {name: plain}
optimizer: {name: sgd, momentum: 0.0, nesterov: false, weight_decay: 0.0, decay: all}
learning_rate: {name: constant, lr: 0.5}
twins: []
batch_size: 4
gradient_noise: 0.0
steps: 2
seed: 0
dtype: float32
not_finite: stop
measure_every: 50
snapshot_every: 0
metrics:
- {name: consensus, every: null, offsets: false}
- {name: accuracy, train_examples: 10000, every: null, replicas: true, replica_examples: 0, light: null, sample: 256}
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
network: null
attack: {name: none}
aggregation: {name: weighted_mean}
seconds: null
checkpoint_every: 1
on_full_disk: continue
backend: {name: local, device: auto}
