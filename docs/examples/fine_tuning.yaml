# The start of the paper's experiment in small: its ResNet-18 and learning rate, on 512 images of 16 x 16 pixels.
task:
  name: resized
  source: {name: fashion_mnist, train_size: 512}
  size: 16
  rgb: true
  partition: shards
model: {name: imagenet_resnet, weights: timm/resnet18.tv_in1k}
algorithm: centralized
n: 4
batch_size: 32
steps: 80
learning_rate: {name: multistep, lr: 0.8, warmup: 10, milestones: [0.8]}
running_statistics: recalibrate
measure_every: 4
metrics: [running_loss, {name: accuracy, replicas: false, every: 0}]
