# Gives the worker of compose.yaml all GPUs of the host: docker compose --file compose.yaml --file compose.gpu.yaml ...
# Keep to one worker: GPUs in one container can use NVLink, and several workers would each count the same GPUs.
x-node: &node
  image: ${IMAGE:-dsgd:0.8.0-cuda}
  build:
    dockerfile: docker/Dockerfile.cuda

# The image shows all GPUs of the host to a container, where NVIDIA's runtime is the default.
x-blind: &blind
  <<: *node
  environment: {NVIDIA_VISIBLE_DEVICES: void}

services:
  head: *blind
  driver: *blind
  worker:
    <<: *node
    shm_size: 8gb  # NCCL's buffers
    ulimits: {memlock: -1}
    deploy:
      resources:
        reservations:
          devices:
            - {driver: nvidia, count: all, capabilities: [gpu]}
