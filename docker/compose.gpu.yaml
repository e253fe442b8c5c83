# Gives the worker of compose.yaml all GPUs of the host: docker compose --file compose.yaml --file compose.gpu.yaml ...
# Keep to one worker: GPUs in one container can use NVLink, and several workers would each count the same GPUs.
x-node: &node
  image: ${IMAGE:-dsgd:0.3.0-cuda}
  build:
    dockerfile: docker/Dockerfile.cuda

services:
  head: *node
  study: *node
  worker:
    <<: *node
    shm_size: 8gb  # NCCL's buffers
    ulimits: {memlock: -1}
    deploy:
      resources:
        reservations:
          devices:
            - {driver: nvidia, count: all, capabilities: [gpu]}
