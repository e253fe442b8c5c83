"""What docker/ ships is locked, runs as nobody in particular, is pinned, and names commands that there are."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tomllib
from pathlib import Path

import jsonschema
import pytest
import yaml
from typer.main import get_command

import dsgd
from dsgd.cli import app
from dsgd.config_parsing import load
from dsgd.study.runner import find_study

ROOT = Path(__file__).parents[1]
DOCKER = ROOT / "docker"
DOCKERFILES = [DOCKER / "Dockerfile", DOCKER / "Dockerfile.cuda"]
COMPOSE = DOCKER / "compose.yaml"
MANIFESTS = sorted((DOCKER / "kuberay").glob("*.yaml"))

project = tomllib.loads((ROOT / "pyproject.toml").read_text())


def pinned(package):
    """The version in constraints.txt."""
    return re.search(rf"^{package}==(.+)$", (ROOT / "constraints.txt").read_text(), re.MULTILINE)[1]


def services():
    """Compose's, with nothing set in the environment."""
    text = re.sub(r"\$\{\w+:\+[^}]*\}", "", COMPOSE.read_text())
    return yaml.safe_load(re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", text))["services"]


def resources():
    """KubeRay's custom resources; what else a manifest holds is Kubernetes' own."""
    for path in MANIFESTS:
        yield from (found for found in yaml.safe_load_all(path.read_text()) if found["apiVersion"] == "ray.io/v1")


def clusters():
    return [found["spec"]["rayClusterSpec"] for found in resources()]


def pods(value):
    """Every specification of a pod, wherever it stands."""
    if isinstance(value, dict):
        if "containers" in value:
            yield value
        value = list(value.values())
    if isinstance(value, list):
        for inner in value:
            yield from pods(inner)


def containers():
    return [container for resource in resources() for pod in pods(resource) for container in pod["containers"]]


def commands(program):
    """What follows `dsgd` or `ray` wherever a container, a manifest, the documentation or the check starts it."""
    texts = [" ".join([*service["entrypoint"], *service.get("command", [])]) for service in services().values()]
    texts += [resource["spec"].get("entrypoint", "") for resource in resources()]
    texts += re.findall(r"```sh\n(.*?)```", (DOCKER / "README.md").read_text(), re.DOTALL)
    texts += re.findall(r"^must image (.*)", (DOCKER / "image-check").read_text(), re.MULTILINE)
    text = re.sub(r"\bdsgd:[\w.-]+", "dsgd", "\n".join(texts))  # an image's name stands for its entrypoint
    text = text.replace("\\\n", " ")
    return [shlex.split(found) for found in re.findall(rf"(?<![\w=-]){program} ([a-z][^'\n#>]*)", text)]


@pytest.mark.parametrize("path", DOCKERFILES, ids=lambda path: path.name)
def test_an_image_has_a_pinned_base_a_numbered_user_and_no_address_of_an_index(path):
    text = path.read_text()
    base = re.search(r"^ARG BASE_IMAGE=(\S+)$", text, re.MULTILINE)[1]
    assert re.fullmatch(r"[\w./-]+:\d+\.\d+\.\d+[\w.-]*", base)
    assert re.findall(r"^USER (.+)$", text, re.MULTILINE) == ["10001:10001"]
    assert text.index("\nUSER ") > text.rindex("\nRUN ")
    assert {"RAY_USAGE_STATS_ENABLED=0", "RAY_USAGE_STATS_REPORT_URL=none"} <= set(text.split())
    assert 'echo "{}" > /home/dsgd/ray_bootstrap_config.yaml' in text
    assert "RAY_AUTH_MODE=token" in text
    assert "://" not in text
    assert not re.search(r"^(ARG|ENV).*(PIP_\w+=|TOKEN=|PASSWORD)", text, re.MULTILINE)
    assert text.count("--constraint") == text.count("pip install") - 1 == 2  # all that comes from an index


def test_both_images_can_compile_torchs_kernels():
    """The images of python.org have Python's headers, and Debian's g++ brings gcc."""
    processors, graphics = (path.read_text().partition("apt-get install")[2].partition("&&")[0] for path in DOCKERFILES)
    assert "g++" in processors.split()
    assert {"g++", "python3-dev"} <= set(graphics.split())


def test_an_image_has_the_extras_that_the_studies_need():
    extras = re.findall(r"\w+", re.search(r"for extra in \((.*?)\)", DOCKERFILES[0].read_text())[1])
    assert {"hub", "privacy"} <= set(extras) <= project["project"]["optional-dependencies"].keys()


def test_both_images_are_one_but_for_their_base():
    processors, graphics = (path.read_text().partition("\n# What pip is to install")[2] for path in DOCKERFILES)
    assert processors == graphics != ""


def test_an_image_is_given_all_that_the_wheel_is_made_of():
    wheel = project["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = {*wheel["only-include"], project["project"]["readme"], "LICENSE", "pyproject.toml"}
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    assert "*" in lines
    assert {line[1:] for line in lines if line.startswith("!")} == needed | {"constraints.txt"}


@pytest.mark.parametrize("name", sorted(services()))
def test_a_service_is_locked_unprivileged_bounded_and_unpublished(name):
    service = services()[name]
    assert re.fullmatch(r"[1-9]\d+:[1-9]\d+", service["user"])
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert not {"ports", "privileged", "network_mode", "cap_add", "pid"} & set(service)
    assert service["environment"].items() >= {"RAY_AUTH_MODE": "token", "RAY_USAGE_STATS_ENABLED": "0"}.items()
    (secret,) = service["secrets"]
    assert service["environment"]["RAY_AUTH_TOKEN_PATH"] == f"/run/secrets/{secret['target']}"
    assert secret == {"source": "ray_token", "target": "ray_token", "mode": 0o444}  # with an owner, nothing starts
    assert set(service["deploy"]["resources"]["limits"]) == {"cpus", "memory"}


def test_compose_asks_for_the_token_and_keeps_the_cluster_to_itself():
    written = yaml.safe_load(COMPOSE.read_text())
    assert re.match(r"\$\{RAY_AUTH_TOKEN:\?.+\}$", written["x-token"])
    assert written["secrets"] == {"ray_token": {"environment": "RAY_AUTH_TOKEN"}}
    assert written["networks"] == {"cluster": {"internal": True}}
    assert all(service["networks"] == ["cluster"] for service in written["services"].values())


def compose_config(*files, **env):
    """Return what Compose makes of compose.yaml and further files. That needs no Docker daemon."""
    if not shutil.which("docker-compose"):
        pytest.skip("needs docker-compose; `make deployment` installs it")
    env |= {"PATH": os.environ["PATH"], "RAY_AUTH_TOKEN": "made-up", "COMPOSE_FILE": ":".join(["compose.yaml", *files])}
    env["PWD"] = str(DOCKER)
    command = ["docker-compose", "--profile", "driver", "config", "--format", "json"]
    return json.loads(subprocess.check_output(command, cwd=DOCKER, env=env))


@pytest.mark.thorough
def test_the_compose_files_combine_and_s3_needs_its_settings():
    env = {"STORAGE": "s3://bucket/name", "AWS_ACCESS_KEY_ID": "made-up", "AWS_SECRET_ACCESS_KEY": "made-up"}
    config = compose_config("compose.gpu.yaml", "compose.s3.yaml", **env)
    assert not config["networks"]["cluster"].get("internal")
    assert " --storage=s3://bucket/name " in config["services"]["driver"]["command"][0]
    assert "--storage" not in compose_config()["services"]["driver"]["command"][0]
    given = config["services"]["driver"]["environment"]
    assert given.keys() >= {"RAY_AUTH_MODE", "NVIDIA_VISIBLE_DEVICES", "AWS_ACCESS_KEY_ID"}
    for missing in env:
        with pytest.raises(subprocess.CalledProcessError):
            compose_config("compose.s3.yaml", **env | {missing: ""})


@pytest.mark.slow
def test_manifests_keep_to_the_fields_that_kuberay_has():
    schema = yaml.safe_load((ROOT / "tests" / "kuberay_schema.yaml").read_text())
    found = list(resources())
    assert sorted(resource["kind"] for resource in found) == ["RayJob", "RayJob"]
    for resource in found:
        jsonschema.validate(resource, schema, jsonschema.Draft202012Validator)


@pytest.mark.thorough
def test_pods_pass_the_schema_of_kubernetes():
    """Unknown fields are refused too: Kubernetes would drop them without a word."""
    kubernetes = pytest.importorskip("kubernetes_validate.utils", reason="`make deployment` installs the schemas")
    specs = list(pods(list(resources())))
    assert len(specs) >= 2 * len(MANIFESTS)
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}}
    for spec in specs:
        kubernetes.validate(pod | {"spec": spec}, kubernetes.latest_version(), strict=True)
    with pytest.raises(kubernetes.ValidationError, match="misspelt"):
        kubernetes.validate(pod | {"spec": specs[0] | {"misspelt": 1}}, kubernetes.latest_version(), strict=True)


@pytest.mark.thorough
def test_compose_passes_its_specification():
    schemas = pytest.importorskip("check_jsonschema.builtin_schemas", reason="`make deployment` installs the schemas")
    schema = schemas.get_builtin_schema("compose-spec")
    written = yaml.safe_load(COMPOSE.read_text())
    jsonschema.validate(written, schema)
    written["services"]["head"]["misspelt"] = 1
    with pytest.raises(jsonschema.ValidationError, match="misspelt"):
        jsonschema.validate(written, schema)


@pytest.mark.parametrize("container", containers(), ids=lambda container: container["name"])
def test_a_container_takes_the_token_from_the_secret_and_reports_to_nobody(container):
    given = {entry["name"]: entry.get("value") or entry["valueFrom"]["secretKeyRef"] for entry in container["env"]}
    (name,) = {spec["authOptions"]["secretName"] for spec in clusters()}
    given.pop("NVIDIA_VISIBLE_DEVICES", None)
    secret = {"name": name, "key": "auth_token"}
    assert given == {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secret, "RAY_USAGE_STATS_ENABLED": "0"}


@pytest.mark.parametrize("path", MANIFESTS, ids=lambda path: path.name)
def test_a_job_has_storage_on_all_nodes_and_room_for_its_actors(path):
    job = yaml.safe_load(path.read_text())["spec"]
    assert re.fullmatch(r"dsgd equivalence .* --storage s3://\S+", job["entrypoint"])
    assert all("envFrom" in pod["containers"][0] for pod in pods(job["rayClusterSpec"]))
    (group,) = job["rayClusterSpec"]["workerGroupSpecs"]
    limits = group["template"]["spec"]["containers"][0]["resources"]["limits"]
    room = group["maxReplicas"] * int(limits.get("nvidia.com/gpu", limits["cpu"]))
    assert f" backend.actors={room} " in job["entrypoint"]
    named = re.findall(r"(?:secretRef|secretKeyRef|configMap): \{name: ([\w-]+)", path.read_text())
    created = re.findall(r"kubectl create (?:secret generic|configmap) (\S+)", (DOCKER / "README.md").read_text())
    assert set(named) == set(created)


def test_compose_works_in_the_users_folder_and_names_its_results_relative_to_it():
    worker, driver = services()["worker"], services()["driver"]
    project, results = driver["volumes"]
    assert worker["volumes"] == [project]
    assert project["read_only"]
    assert worker["working_dir"] == driver["working_dir"] == project["target"]
    assert (results["source"], results["target"]) == ("${PWD}/runs/cluster", f"{project['target']}/runs/cluster")
    assert ' --out "runs/cluster/' in driver["command"][0]


def test_the_health_check_starts_no_python():
    _, shell, _, script = services()["head"]["healthcheck"]["test"]
    assert [shell, *(command.split()[0] for command in script.split("&&"))] == ["bash", "test", ":"]


def test_images_and_versions_are_this_ones():
    tag = f"dsgd:{dsgd.__version__}"
    assert {container["image"] for container in containers()} == {tag, f"{tag}-cuda"}
    assert {service["image"] for service in services().values()} == {tag}
    assert all(tag in path.read_text() for path in (*DOCKERFILES, DOCKER / "README.md"))
    assert {spec["rayVersion"] for spec in clusters()} == {pinned("ray")}


@pytest.mark.slow
@pytest.mark.parametrize("words", commands("dsgd"), ids=" ".join)
def test_the_commands_of_dsgd_are_there(words):
    group = get_command(app)
    context = group.make_context("dsgd", list(words))
    name, command, rest = group.resolve_command(context, words)
    given = command.make_context(name, list(rest), parent=context).params
    arguments = given.get("arguments") or given.get("words") or []
    if name == "study":
        assert given["preset"] in find_study(given["name"]).presets
    load(None, ["task=digits", *(word for word in arguments if "=" in word)])


@pytest.mark.slow
@pytest.mark.parametrize("words", commands("ray"), ids=" ".join)
def test_the_commands_of_ray_are_there(words):
    from ray.scripts.scripts import cli

    name, *options = words
    cli.commands[name].make_context(name, options)


@pytest.mark.parametrize("spec", clusters())
def test_starting_parameters_are_options_of_ray_start(spec):
    from ray.scripts.scripts import cli

    for group in (spec["headGroupSpec"], *spec["workerGroupSpecs"]):
        given = [f"--{key}={value}" for key, value in group["rayStartParams"].items()]
        cli.commands["start"].make_context("start", given)


def test_only_a_head_that_scales_may_speak_to_kubernetes():
    scaling = [spec["headGroupSpec"]["template"]["spec"] for spec in clusters() if spec.get("enableInTreeAutoscaling")]
    assert [pod for pod in pods(list(resources())) if pod["automountServiceAccountToken"]] == scaling != []


def test_with_gpus_all_services_have_one_image_and_the_worker_the_cards():
    changed = yaml.safe_load((DOCKER / "compose.gpu.yaml").read_text())["services"]
    assert {changed[name]["image"] for name in services()} == {f"${{IMAGE:-dsgd:{dsgd.__version__}-cuda}}"}
    assert changed["worker"]["deploy"]["resources"]["reservations"]["devices"][0]["capabilities"] == ["gpu"]


def test_only_containers_that_ask_for_gpus_see_and_count_them():
    hidden = {"name": "NVIDIA_VISIBLE_DEVICES", "value": "void"}
    for container in (found for found in containers() if found["image"].endswith("-cuda")):
        assert (hidden in container["env"]) != ("nvidia.com/gpu" in container["resources"]["limits"])
    (scaling,) = (spec for spec in clusters() if "nvidia.com/gpu" in str(spec))
    assert hidden in scaling["autoscalerOptions"]["env"]
    assert scaling["headGroupSpec"]["rayStartParams"]["num-gpus"] == "0"
    changed = yaml.safe_load((DOCKER / "compose.gpu.yaml").read_text())["services"]
    blind = {name for name, service in changed.items() if service.get("environment") == {hidden["name"]: "void"}}
    assert blind == {"head", "driver"}
    assert all("--num-gpus=0" in words for words in commands("ray") if "--num-cpus=0" in words)
