# Two commands on a fresh machine: `make demo` and `make test`. They need Python 3.14 and make.
PYTHON_VERSION := $(shell cat .python-version)
PYTHON ?= python$(PYTHON_VERSION)
VENV := .venv
BIN := $(VENV)/bin
CONDA ?= micromamba
CHECK_CONDA = command -v $(CONDA) >/dev/null || { echo "$(CONDA) was not found; install it, or run make with CONDA=conda."; exit 1; }
# The S3 server of the tests. To use an installed SeaweedFS, set DSGD_WEED to the path of its `weed`.
SEAWEEDFS := build/seaweedfs
export DSGD_WEED ?= $(SEAWEEDFS)/bin/weed
# Keep compiled modules where a machine is set to compile them at every start.
export PYTHONDONTWRITEBYTECODE :=

.PHONY: demo test lowest slow thorough environments cpu-torch simulated-gpu fuzz cluster chaos lint lock check data results wheel-check track-check real-packages deployment image-check compose-check bench reference docs pictures clean

demo: $(VENV)/installed
	$(BIN)/dsgd equivalence docs/examples/ring.yaml --out runs/demo

# A file's tests stay together; a process a core, four at most. xdist would hang after replacing a crashed process.
test: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest -n auto --maxprocesses 4 --dist loadfile --max-worker-restart 0

ORDINARY := not gpu and not cluster and not chaos and not wheel
QUICK_AND_SLOW := -m "not thorough and $(ORDINARY)"

# The lowest versions that pyproject.toml admits of all but torch, whose old builds have gigabytes of CUDA; under tests that
# ask something of each package but Ray, which is installed and not started.
LOWEST := build/lowest
LOWEST_TESTS := config training/test_checkpoints.py gossip/test_mixing.py reports/test_plots.py test_statistics.py \
	topologies/test_mixing_weights.py cli/test_doctor.py cli/test_report.py

lowest:
	$(CHECK_PYTHON)
	$(PYTHON) -m venv --clear $(LOWEST)
	PIP_COMPILE=0 $(LOWEST)/bin/python requirements/install.py lowest
	OMP_NUM_THREADS=1 $(LOWEST)/bin/python -m pytest $(QUICK_AND_SLOW) $(addprefix tests/,$(LOWEST_TESTS))

# Each process takes a stretch of neighbouring tests, which share their fixtures.
SPREAD := -n auto --maxprocesses 4 --dist worksteal

slow: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest $(SPREAD) -m "slow and not thorough and $(ORDINARY)"

# All that continuous integration leaves out. Each kind is a target, and runs also after another has failed.
MARKED := thorough-ordinary thorough-examples thorough-reference thorough-gpu thorough-wheel thorough-cluster thorough-chaos
KINDS := real-packages lowest environments deployment $(MARKED)
.PHONY: $(MARKED)
# $(call each,TARGETS): make and time all of them in turn, then list those that failed.
each = failed=; for target in $(1); do \
		echo "== $$target"; begun=$$(date +%s); \
		$(MAKE) --no-print-directory $$target || failed="$$failed $$target"; \
		echo "== $$target took $$(($$(date +%s) - begun)) s"; \
	done; \
	if [ -n "$$failed" ]; then echo "$@ FAILED:$$failed"; exit 1; fi; echo "$@ passed: $(1)"

thorough: $(VENV)/installed-dev
	+@$(call each,$(KINDS))

EXAMPLES := tests/docs tests/study tests/experiments

thorough-ordinary: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest $(SPREAD) -m "thorough and $(ORDINARY)" $(addprefix --ignore=,$(EXAMPLES) tests/reference)

thorough-examples: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest $(SPREAD) -m "thorough and $(ORDINARY)" $(EXAMPLES)

# In one process: these tests share the search for their cases.
thorough-reference: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest -m thorough tests/reference

thorough-gpu: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest -m "thorough and gpu" --simulated-gpu tests/gpu

thorough-wheel: $(VENV)/installed-dev
	$(BIN)/python -m pytest -m "thorough and wheel" tests/test_wheel.py

thorough-cluster: $(VENV)/installed-dev $(DSGD_WEED)
	$(BIN)/python -m pytest -m "thorough and cluster" --ignore tests/test_compose.py --ignore tests/test_deployment.py --ignore tests/test_lab_project.py

thorough-chaos: $(VENV)/installed-dev $(DSGD_WEED)
	$(BIN)/python -m pytest -m "thorough and chaos" tests/test_chaos.py

# The wheel in conda environments with the oldest and the newest supported torch. The newest torch comes from
# PyPI, with 3 GB of CUDA, because conda-forge follows later. An environment is kept until its line below changes.
ENVIRONMENTS ?= build/environments
CONDA_oldest := python=$(PYTHON_VERSION) pytorch=2.10=cpu*
CONDA_newest := python=$(PYTHON_VERSION)
PYPI_oldest := 'torch==2.10.*'
PYPI_newest := --upgrade
.PHONY: environment-oldest environment-newest

environments:
	+@$(call each,environment-oldest environment-newest)

environment-%: ENVIRONMENT = $(abspath $(ENVIRONMENTS))/$*
environment-oldest environment-newest: environment-%:
	@$(CHECK_CONDA)
	@set -ef; if ! grep -qsxF "$(CONDA_$*)" "$(ENVIRONMENT)/created"; then \
		echo "creating $(ENVIRONMENT), which takes some minutes"; rm -rf "$(ENVIRONMENT)"; \
		$(CONDA) create --quiet --yes --prefix "$(ENVIRONMENT)" --override-channels --channel conda-forge $(CONDA_$*) uv; \
		echo "$(CONDA_$*)" > "$(ENVIRONMENT)/created"; \
	fi
	@"$(ENVIRONMENT)/bin/uv" build --quiet --python "$(ENVIRONMENT)/bin/python" --wheel --clear --out-dir "$(ENVIRONMENT)/dist"
	@"$(ENVIRONMENT)/bin/uv" pip install --quiet --python "$(ENVIRONMENT)/bin/python" --reinstall-package dsgd \
		"$(ENVIRONMENT)"/dist/*.whl $(PYPI_$*) pytest hypothesis
	@"$(ENVIRONMENT)/bin/python" -I tests/environments/check.py
	@OMP_NUM_THREADS=1 "$(ENVIRONMENT)/bin/python" -m pytest -q $(QUICK_AND_SLOW) tests/models/test_identity.py

# The tests for GPUs without a card; needs g++.
simulated-gpu: $(VENV)/installed-dev
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest -m "gpu and not thorough" --simulated-gpu tests/gpu

# Malformed inputs: configurations (DSGD_FUZZ of them, from DSGD_FUZZ_FROM on), files, folders, plug-ins, command lines.
fuzz: $(VENV)/installed-dev
	DSGD_FUZZ=$${DSGD_FUZZ:-10000} OMP_NUM_THREADS=1 $(BIN)/python -m pytest -m "slow or not slow" tests/fuzz tests/test_security_rules.py

# torchrun; Ray clusters on this machine, and over hosts that are network namespaces (needs root); actors killed at random.
cluster: $(VENV)/installed-dev $(DSGD_WEED)
	OMP_NUM_THREADS=1 $(BIN)/python -m pytest -m "(cluster or chaos) and not thorough"

# Actors are killed at random steps, a line for each run; another DSGD_CHAOS_SEED draws other runs.
chaos: $(VENV)/installed-dev $(DSGD_WEED)
	DSGD_CHAOS=20 $(BIN)/python -m pytest -q -m chaos tests/test_chaos.py

lint: $(VENV)/installed-dev
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	$(BIN)/hadolint docker/Dockerfile docker/Dockerfile.cuda

check: lint test docs slow wheel-check

# Fashion-MNIST, 30 MB, from Debian's package, without root, into data/.
data: $(VENV)/installed
	$(BIN)/python -m dsgd.data.fetch

# What the studies find, to be committed: their reports, figures, summaries and runs into experiments/results, those of
# another PRESET into a subfolder. All are conducted before any is copied: a changed file would mark the next one's commit as dirty.
PRESET ?= standard
BELOW := $(filter-out /standard,/$(PRESET))
STUDIES ?= $(patsubst experiments/results/%$(BELOW)/summary.json,%,$(wildcard experiments/results/*$(BELOW)/summary.json))

results: $(STUDIES:%=conducted-%)
	set -e; for study in $(STUDIES); do \
		from=runs/study-$$study-$(PRESET); to=experiments/results/$$study$(BELOW); \
		rm -rf $$to/figures; mkdir -p $$to; cp $$from/report.md $$from/summary.json $$from/runs.jsonl $$to; \
		if [ -d $$from/figures ]; then mkdir $$to/figures; cp $$from/figures/*.svg $$to/figures; fi; \
	done

# A study of many hours continues from the runs that are committed.
conducted-%: $(VENV)/installed
	runs=experiments/results/$*$(BELOW)/runs.jsonl; to=runs/study-$*-$(PRESET); \
	if [ -f $$runs ] && [ -e $$to ] && [ $$(wc -l < $$runs) -gt $$(cat $$to/runs.jsonl | wc -l) ]; then \
		echo "$$runs has runs that $$to lacks; move $$to away"; exit 1; fi; \
	if [ -f $$runs ] && [ ! -e $$to ]; then mkdir -p $$to; cp $$runs $$to; fi
	$(BIN)/dsgd study $* --preset $(PRESET)

# What versions requirements/ locks, anew: needs uv and the index.
lock:
	$(PYTHON) requirements/lock.py

# The wheel and the sdist; the wheel, installed alone, runs from a folder whose files have our names.
wheel-check: $(VENV)/installed-dev
	$(BIN)/python -m pytest -m "wheel and not thorough" tests/test_wheel.py

# The trackers themselves, Hugging Face's data sets, models and trainer, Lightning, pandas and statsmodels: the other tests do without.
# They go into an environment that also sees the packages of .venv, so that .venv stays as it is locked.
TRACK := build/track
PACKAGES := -c 'import sysconfig; print(sysconfig.get_path("purelib"))'
WITH_TRAINERS := -k "example_with or test_trainers"
TRACK_TESTS := models/test_published_resnets.py \
	models/test_hugging_face.py models/test_hugging_face_loss.py training/test_trackers.py cli/test_tracking.py \
	data/test_own_data.py data/test_data_files.py data/test_hugging_face_texts.py data/test_lazy_hugging_face.py \
	data/test_table_settings.py::test_vectors_in_parquet_are_named test_statistics.py::test_statsmodels_agrees \
	study/test_data_frames.py cli/test_means_over_seeds.py::test_data_frames docs/test_extending.py::test_a_run_is_tracked \
	training/test_nodes.py::test_the_data_frame_with_own_tests equivalence/test_answers.py::test_the_data_frame_has_the_labels_and_numbers_of_the_report

track-check: $(VENV)/installed-dev
	$(BIN)/python -m venv --without-pip $(TRACK)
	$(BIN)/python $(PACKAGES) > "$$($(TRACK)/bin/python $(PACKAGES))/locked.pth"
	$(TRACK)/bin/python -m pip install --quiet --no-compile --no-build-isolation --constraint constraints.txt \
		--editable ".[track,train,hub]" datasets pillow transformers accelerate lightning statsmodels
	OMP_NUM_THREADS=1 $(TRACK)/bin/python -m pytest -rs $(QUICK_AND_SLOW) $(addprefix tests/,$(TRACK_TESTS))
	$(TRACK)/bin/python -m pytest -rs -m "cluster and not thorough" tests/parallel $(WITH_TRAINERS)

# loralib, peft, the trainers and pretrained models, which are downloaded, in such an environment.
REAL := build/real
real-packages: $(VENV)/installed-dev
	$(BIN)/python -m venv --without-pip $(REAL)
	$(BIN)/python $(PACKAGES) > "$$($(REAL)/bin/python $(PACKAGES))/locked.pth"
	$(REAL)/bin/python -m pip install --quiet --no-compile --constraint constraints.txt transformers peft loralib datasets pillow accelerate lightning "ray[train]"
	PYTHONPATH=$(CURDIR) OMP_NUM_THREADS=1 $(REAL)/bin/python -m pytest -rs -m thorough tests/models/test_real_packages.py tests/models/test_pretrained_resume.py \
		tests/models/test_hugging_face_loss.py tests/docs/test_pretrained_page.py tests/docs/test_notebook.py tests/data/test_hugging_face_task.py \
		tests/data/test_every_reader.py tests/sweeps/test_names.py
	PYTHONPATH=$(CURDIR) $(REAL)/bin/python -m pytest -rs -m thorough tests/parallel $(WITH_TRAINERS)

# The KubeRay files, the cluster guide and a lab's project, in namespaces (needs root); Ray's jobs, uv and the schemas go into such an environment.
JOBS := build/jobs
COMPOSE := build/compose
deployment: $(VENV)/installed-dev $(DSGD_WEED) $(COMPOSE)/bin/docker-compose
	$(BIN)/python -m venv --without-pip $(JOBS)
	$(BIN)/python $(PACKAGES) > "$$($(JOBS)/bin/python $(PACKAGES))/locked.pth"
	$(JOBS)/bin/python -m pip install --quiet --no-compile --constraint constraints.txt "ray[default]" check-jsonschema kubernetes-validate uv
	PATH="$(abspath $(COMPOSE))/bin:$$PATH" $(JOBS)/bin/python -m pytest -m thorough tests/test_docker.py tests/test_deployment.py tests/test_lab_project.py

# The CPU image, built without a Docker daemon; as root, with buildah and debootstrap.
image-check:
	docker/image-check

# docker/README.md's Compose commands on that image, under a Docker engine of its own in namespaces without a route out.
ENGINE := build/engine
compose-check: $(VENV)/installed-dev $(DSGD_WEED) $(COMPOSE)/bin/docker-compose $(ENGINE)/usr/sbin/dockerd
	docker/image-check build/image.tar
	DSGD_IMAGE=build/image.tar $(BIN)/python -m pytest -m thorough tests/test_compose.py

# Debian's packages are only unpacked, so no service is installed.
$(ENGINE)/usr/sbin/dockerd:
	mkdir -p $(ENGINE)
	cd $(ENGINE) && apt-get download containerd runc tini docker.io && for package in *.deb; do dpkg -x "$$package" . || exit; done

# Time and memory of a step beside what others do, into benchmarks/results; on a quiet machine.
bench: $(VENV)/installed-dev
	$(BIN)/dsgd bench --full --out benchmarks/results

# The tables, drawings, API pages and lists of settings that are made from the code, to be committed.
reference: $(VENV)/installed
	$(BIN)/python -m docs.extension

# The site of the documents, into build/docs; a warning is an error.
docs: $(VENV)/installed-dev
	$(BIN)/sphinx-build -W --keep-going -n -q -c docs -d build/doctrees . build/docs

# docs/pictures, to be committed; needs Chromium.
pictures: $(VENV)/installed
	$(BIN)/python docs/screenshots.py

# Stops make with one sentence, before pip would fail to find torch or Ray for this Python.
FOUND = $(shell $(PYTHON) -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null)
CHECK_PYTHON = $(if $(filter $(PYTHON_VERSION),$(FOUND)),,$(error dsgd needs Python $(PYTHON_VERSION), \
	but $(PYTHON) is $(or $(FOUND),missing); name another, as in `make $(or $(MAKECMDGOALS),demo) PYTHON=/path/to/python`))

$(VENV)/bin/pip:
	$(CHECK_PYTHON)
	$(PYTHON) -m venv $(VENV)

# Torch without CUDA, at the tested version; the installations below then keep it. Its dependencies come with dsgd's.
TORCH_INDEX ?= https://download.pytorch.org/whl/cpu

cpu-torch: $(VENV)/bin/pip
	$(BIN)/pip install --no-deps --constraint constraints.txt --index-url $(TORCH_INDEX) torch

$(VENV)/installed: pyproject.toml constraints.txt $(VENV)/bin/pip
	$(BIN)/pip install --constraint constraints.txt --editable .
	@touch $@

# By hashes where requirements/ has a lock for this platform and Python, else by constraints.txt.
$(VENV)/installed-dev: pyproject.toml constraints.txt $(wildcard requirements/*) $(VENV)/bin/pip
	$(BIN)/python requirements/install.py
	@touch $@ $(VENV)/installed

$(SEAWEEDFS)/bin/weed: PACKAGE := seaweedfs=4.18
$(COMPOSE)/bin/docker-compose: PACKAGE := docker-compose
$(SEAWEEDFS)/bin/weed $(COMPOSE)/bin/docker-compose:
	@$(CHECK_CONDA)
	$(CONDA) create --quiet --yes --prefix "$(abspath $(@D)/..)" --override-channels --channel conda-forge $(PACKAGE)

clean:
	rm -rf $(VENV) build dist runs .pytest_cache .mypy_cache .ruff_cache .hypothesis
