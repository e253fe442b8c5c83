# Also stores the results of compose.yaml on S3: docker compose --file compose.yaml --file compose.s3.yaml ...
x-storage: ${STORAGE:?name the address, as in export STORAGE=s3://bucket/equivalence}

# Variables without a value are taken from the shell, if they are set there.
x-client: &client
  environment:
    AWS_ACCESS_KEY_ID: ${AWS_ACCESS_KEY_ID:?export the keys of the bucket}
    AWS_SECRET_ACCESS_KEY: ${AWS_SECRET_ACCESS_KEY:?export the keys of the bucket}
    AWS_SESSION_TOKEN:
    AWS_ENDPOINT_URL:
    AWS_DEFAULT_REGION:
    AWS_EC2_METADATA_DISABLED: "true"

services:
  worker: *client
  driver: *client

# The containers must reach the S3 server. Still no port is published.
networks:
  cluster:
    internal: false
