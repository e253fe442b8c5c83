# A Ray cluster on one host, and `dsgd equivalence` on it. README.md beside this file says how to start both.
name: dsgd

# One container of the cluster: the image's user, no privileges, the token as a file.
x-node: &node
  image: ${IMAGE:-dsgd:0.8.0}
  build:
    context: ..
    dockerfile: docker/Dockerfile
    args: [PIP_INDEX_URL, PIP_EXTRA_INDEX_URL]  # as in the shell, if set there
  user: "10001:10001"
  init: true  # or Ray, as process 1, would not hear that it is to stop
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [cluster]
  environment:
    RAY_AUTH_MODE: token
    RAY_AUTH_TOKEN_PATH: /run/secrets/ray_token
    RAY_USAGE_STATS_ENABLED: "0"
  secrets:
    # With `uid` or `gid`, the engine looks for the container's user on the host, and starts nothing.
    - {source: ray_token, target: ray_token, mode: 0444}

# Without a token nothing starts, and this is what Compose says.
x-token: ${RAY_AUTH_TOKEN:?make a token first, export RAY_AUTH_TOKEN=$(openssl rand -hex 32)}

# The folder in which Compose is called: the workers and the driver work there, so relative paths mean its files.
x-project: &project
  type: bind
  source: ${PWD:?call Compose from a shell, in the folder of your project}
  target: /srv/dsgd/project
  read_only: true

# The only part of that folder which a container can write.
x-results: &results
  type: bind
  source: ${PWD}/runs/cluster
  target: /srv/dsgd/project/runs/cluster
  bind: {create_host_path: false}  # Docker would make it root's

services:
  head:
    <<: *node
    entrypoint: [ray, start, --head, --port=6379, --num-cpus=0, --num-gpus=0, --object-store-memory=500000000, --include-dashboard=false, --block]
    healthcheck:
      # `ray start` writes this file when the head is ready. `ray health-check` would start Python each time.
      test: [CMD, bash, -c, "test -s /tmp/ray/ray_current_cluster && : < /dev/tcp/head/6379"]
      interval: 5s
      timeout: 10s
      retries: 12
    shm_size: 1gb
    deploy:
      resources:
        limits: {cpus: "1", memory: 2g}

  worker:
    <<: *node
    entrypoint: [ray, start, --address=head:6379, "--num-cpus=${CPUS:-2}", --object-store-memory=500000000, --block]
    restart: on-failure
    working_dir: /srv/dsgd/project
    volumes: [*project]
    depends_on:
      head: {condition: service_healthy}
    shm_size: 1gb
    deploy:
      resources:
        limits: {cpus: "${CPUS:-2}", memory: "${MEMORY:-4g}"}

  # The driver: a node too, since Ray connects through the one on its host, but one that no actor is placed on.
  # The paths that it prints are relative, so they hold on the host too. The next container continues from --out.
  driver:
    <<: *node
    profiles: [driver]
    entrypoint: [sh, -ec]
    command:
      - |
        getent hosts head > /dev/null || { echo "the cluster is not running; start it by docker compose up" >&2; exit 1; }
        ray start --address=head:6379 --num-cpus=0 --num-gpus=0 --object-store-memory=500000000
        exec dsgd equivalence "${CONFIG:-docs/examples/ring.yaml}" backend=ray backend.address=auto backend.actors=${ACTORS:-4} \
            --out "runs/cluster/${EXPERIMENT:-equivalence}" ${STORAGE:+--storage=$STORAGE} ${OPTIONS:-}
    working_dir: /srv/dsgd/project
    volumes: [*project, *results]
    depends_on:
      head: {condition: service_healthy}
      worker: {condition: service_started}
    shm_size: 1gb
    deploy:
      resources:
        limits: {cpus: "${CPUS:-2}", memory: "${MEMORY:-4g}"}

# No way in and no way out: no port is published, and nothing needs the internet.
networks:
  cluster:
    internal: true

secrets:
  ray_token:
    environment: RAY_AUTH_TOKEN
