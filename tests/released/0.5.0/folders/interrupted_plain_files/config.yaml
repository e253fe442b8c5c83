name: data.py-load
task:
  name: data.py:load
  size: 48
  reader: null
  partition: {name: iid}
model: {name: 'net.py:Net', num_classes: null, width: 4, smooth: false, weights: null}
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
network: null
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
final_state_mb: 32.0
backend: {name: local, device: auto}
plugins:
- {file: net.py, sha256: a4cd4945109921cc946f43898202905165a1877b67bc1fe2ab7981af10165871, model: Net, code_sha256: '53d295321032a12b5aa92bc46627d6e6da4b7a50f0fa25b18484ecb00c0972e4'}
- {file: data.py, sha256: '5699d5f003f559958e44195641c2fdfd5e0a340f2ecad4826557bcf71b8fe08d', data: load, code_sha256: '55de8a75b9e98e5824f6ab7d445425f3101309bddb245f078f92c6083e85646e'}
