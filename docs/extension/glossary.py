"""Write the glossary's tables from the one that error messages use."""

from docs.extension.prose import escaped, table
from dsgd.glossary import sections


def terms(section: str) -> str:
    """Return a section of dsgd/glossary.toml as a table."""
    rows = []
    for row in sections()[section]:
        ours = row.ours.replace("{}", "…")
        rows.append((", ".join(f"`{term}`" for term in row.terms.split()), ours and f"`{ours}`", escaped(row.note)))
    return table(("elsewhere", "in dsgd", "note"), rows)
