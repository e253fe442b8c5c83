"""The recipes of docs/guides/pretrained.md are short, run as they stand, and agree with the models' own numbers."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from dsgd.data import FashionMnist

PAGE = (Path(__file__).parents[2] / "docs" / "guides" / "pretrained.md").read_text()
LORA, CLASSIFIER, IMAGES, FOLDER = re.findall(r"```py\n(.*?)```", PAGE, re.DOTALL)


def printed(script, folder):
    (folder / "recipe.py").write_text(script)
    done = subprocess.run([sys.executable, "recipe.py"], cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "Warning" not in done.stderr
    return done.stdout


@pytest.mark.parametrize("recipe", [LORA, CLASSIFIER, IMAGES], ids=["lora", "classifier", "images"])
def test_a_recipe_has_at_most_30_lines(recipe):
    compile(recipe, "recipe.py", "exec")
    assert len(recipe.splitlines()) <= 30


@pytest.mark.thorough
def test_lora_lowers_the_perplexity_that_hugging_face_computes(tmp_path):
    pytest.importorskip("peft")
    pytest.importorskip("datasets")
    found = re.findall(r"perplexity (\S+) -> (\S+), by Hugging Face (\S+), sent (\S+) MB", printed(LORA, tmp_path))
    ring, diloco = ([float(number) for number in arm] for arm in found)
    for before, after, theirs, _ in (ring, diloco):
        assert after < 0.75 * before
        assert after == pytest.approx(theirs, abs=1.1e-3)  # the last printed digit
    # 20 steps over 8 directed edges, and 5 all-reduces of 2 (n - 1) vectors
    assert ring[3] / diloco[3] == pytest.approx(160 / 30, rel=0.01)
    assert (tmp_path / "adapters" / "diloco" / "adapter_model.safetensors").exists()


@pytest.mark.thorough
def test_the_classifier_learns_and_has_the_loss_of_hugging_face(tmp_path):
    pytest.importorskip("transformers")
    pytest.importorskip("datasets")
    found = re.search(r"accuracy (\S+), loss (\S+), by Hugging Face (\S+)", printed(CLASSIFIER, tmp_path))
    accuracy, ours, theirs = map(float, found.groups())
    assert accuracy > 0.9
    assert ours == pytest.approx(theirs, abs=1.1e-5)


@pytest.mark.thorough
def test_the_image_model_learns_and_has_the_accuracy_of_a_loop(tmp_path, installed_data):
    pytest.importorskip("transformers")
    pytest.importorskip("torchvision")
    try:
        FashionMnist().load()
    except FileNotFoundError:
        pytest.skip("needs Fashion-MNIST: run `make data`, and set DSGD_DATA to its absolute path")
    printed(FOLDER, tmp_path)
    ours, by_hand = re.search(r"accuracy (\S+), by hand (\S+);", printed(IMAGES, tmp_path)).groups()
    assert ours == by_hand
    assert float(ours) > 0.4
