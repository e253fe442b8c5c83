"""No modules import each other in a circle, not even for types or inside functions.

import-linter's `acyclic_siblings` would miss a circle through a package's `__init__.py`.
"""

import grimp
import networkx as nx
import pytest


@pytest.mark.slow
def test_no_imports_form_a_circle():
    found = grimp.build_graph("dsgd", "topologies", cache_dir=None)
    imports = nx.DiGraph({module: found.find_modules_directly_imported_by(module) for module in found.modules})
    assert imports.has_edge("dsgd", "dsgd.training.run")  # an import for types alone
    tangles = [modules for modules in nx.strongly_connected_components(imports) if len(modules) > 1]
    assert [nx.find_cycle(imports.subgraph(modules)) for modules in tangles] == []
