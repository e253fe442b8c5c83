# dsgd on CPUs. From the root of the repository: docker build --file docker/Dockerfile --tag dsgd:0.8.0 .
ARG BASE_IMAGE=python:3.14.8-slim-trixie

# Wheels that no index has: --build-context wheels=FOLDER puts that folder in the place of this empty stage.
FROM scratch AS wheels

FROM ${BASE_IMAGE} AS python
# `compile: true` needs g++, which brings gcc. Python's headers are in the base image.
# A pinned package disappears from the archive with its next security update.
# hadolint ignore=DL3008
RUN apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends g++ \
    && rm -rf /var/lib/apt/lists/*

# What pip is to install, apart from the project: the image's big layer stays while these lines do.
FROM python AS requirements
COPY pyproject.toml constraints.txt /src/
RUN python3 -c "import tomllib; p = tomllib.load(open('/src/pyproject.toml', 'rb'))['project']; \
    print(*p['dependencies'], *(line for extra in ('fast', 'cluster', 's3', 'privacy', 'hub') for line in p['optional-dependencies'][extra]), sep='\n')" \
    > /src/requirements.txt

FROM python AS wheel
ARG PIP_INDEX_URL PIP_EXTRA_INDEX_URL
WORKDIR /src
COPY . .
RUN --mount=type=bind,from=wheels,target=/wheels --mount=type=secret,id=pip,target=/etc/pip.conf \
    python3 -m venv /build \
    && /build/bin/pip install --no-cache-dir --find-links /wheels --constraint constraints.txt hatchling \
    && /build/bin/pip wheel --no-cache-dir --no-deps --no-build-isolation --wheel-dir /dist .

FROM python
ARG PIP_INDEX_URL PIP_EXTRA_INDEX_URL
# Numbers, not names: Kubernetes can then tell that the user is not root.
RUN groupadd --gid 10001 dsgd \
    && useradd --no-log-init --uid 10001 --gid 10001 --create-home dsgd \
    && install --directory --owner 10001 --group 10001 /srv/dsgd /srv/dsgd/runs \
    && echo "PATH=/opt/dsgd/bin:\$PATH" > /etc/profile.d/dsgd.sh \
    && echo "{}" > /home/dsgd/ray_bootstrap_config.yaml
RUN --mount=type=bind,from=wheels,target=/wheels --mount=type=secret,id=pip,target=/etc/pip.conf \
    --mount=type=bind,from=requirements,source=/src,target=/src \
    python3 -m venv /opt/dsgd \
    && /opt/dsgd/bin/pip install --no-cache-dir --find-links /wheels --constraint /src/constraints.txt \
        --requirement /src/requirements.txt
RUN --mount=type=bind,from=wheel,source=/dist,target=/dist \
    /opt/dsgd/bin/pip install --no-cache-dir --no-index --no-deps /dist/*.whl
# A cluster that is started from this image asks for a token. It reports to nobody, and with the file above its head asks
# no cloud provider's metadata address where it runs (docs/scale/cluster.md).
ENV PATH=/opt/dsgd/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    RAY_AUTH_MODE=token \
    RAY_USAGE_STATS_ENABLED=0 \
    RAY_USAGE_STATS_REPORT_URL=none
USER 10001:10001
WORKDIR /srv/dsgd
ENTRYPOINT ["dsgd"]
CMD ["--help"]
