"""Write the parts of the documents that are made from the code. With --check, name the outdated files instead."""

import argparse
import sys

from docs.extension.pages import COMMAND, MODULES, ROOT, outdated
from docs.extension.source import tree_of

parser = argparse.ArgumentParser(prog=COMMAND, description=__doc__)
parser.add_argument("--check", action="store_true", help="write nothing, and fail if a file is outdated")
check = parser.parse_args().check

if not check:  # first, because the API pages show the signature of `Run` from a generated module
    for path, write in MODULES.items():
        path.write_text(write(), encoding="utf-8", newline="\n")
    tree_of.cache_clear()

files = outdated(solve=not check)
for path, text in files.items():
    if not check:
        path.write_text(text, encoding="utf-8", newline="\n")
    print(path.relative_to(ROOT).as_posix())
if check and files:
    sys.exit(f"These files are outdated; `{COMMAND}` writes them anew.")
