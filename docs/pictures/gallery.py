"""Draw the gallery's pictures, by running its scripts with PNG in place of PDF.

python docs/pictures/gallery.py FOLDER [NAME ...] runs the named scripts, or all, in FOLDER and reuses the runs there.
It writes the pictures into gallery/ beside itself. The scripts for MNIST train for hours, the others for seven minutes.
For nanoGPT, FOLDER is a checkout of karpathy/nanoGPT in which `python data/shakespeare_char/prepare.py` has run.
"""

import subprocess
import sys
from pathlib import Path

from PIL import Image

HERE = Path(__file__).resolve().parent
EXAMPLES = HERE.parent / "examples"
SCRIPTS = [*sorted(EXAMPLES.glob("convex/*.py")), *sorted(EXAMPLES.glob("mnist/*.py"))]
SCRIPTS.append(EXAMPLES / "nanogpt_on_shakespeare.py")
LARGEST = (1100, 800)  # pixels


def main(folder: Path, names: list[str]) -> None:
    by_name = {script.stem: script for script in SCRIPTS}
    for name in names or by_name:
        copy = folder / f"draw_{name}.py"
        copy.write_text(by_name[name].read_text("utf-8").replace('.pdf"', '.png"'), "utf-8")
        subprocess.run([sys.executable, copy.name], cwd=folder, check=True)
        picture = Image.open(folder / f"{name}.png").convert("RGB")
        picture.thumbnail(LARGEST)
        picture.quantize().save(HERE / "gallery" / f"{name}.png", optimize=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
