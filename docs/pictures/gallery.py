"""Draw the gallery's pictures, by running its scripts with PNG in place of PDF.

python docs/pictures/gallery.py NANOGPT writes them into gallery/ beside itself, in about seven minutes.
NANOGPT is a checkout of karpathy/nanoGPT in which `python data/shakespeare_char/prepare.py` has run.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from PIL import Image

HERE = Path(__file__).resolve().parent
EXAMPLES = HERE.parent / "examples"
SCRIPTS = [*sorted(EXAMPLES.glob("convex/*.py")), EXAMPLES / "nanogpt_on_shakespeare.py"]
LARGEST = (1100, 800)  # pixels


def main(nanogpt: Path) -> None:
    with TemporaryDirectory() as folder:
        shutil.copy(nanogpt / "model.py", folder)
        shutil.copytree(nanogpt / "data" / "shakespeare_char", Path(folder, "data", "shakespeare_char"))
        for script in SCRIPTS:
            Path(folder, script.name).write_text(script.read_text("utf-8").replace('.pdf"', '.png"'), "utf-8")
            subprocess.run([sys.executable, script.name], cwd=folder, check=True)
            picture = Image.open(Path(folder, f"{script.stem}.png")).convert("RGB")
            picture.thumbnail(LARGEST)
            picture.quantize().save(HERE / "gallery" / f"{script.stem}.png", optimize=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
