"""The entries with which the API reference opens."""

import re

from docs.extension import api

MAIN_PAGES = re.findall(r"<!-- made: summaries (\S+) -->", (api.FOLDER / "index.md").read_text("utf-8"))
MAIN_ENTRIES = [entry for page in MAIN_PAGES for entry in api.page_entries(page)]
