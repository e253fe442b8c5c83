"""docs/topologies.md, with fewer steps."""

from topologies import Topology, facts

print(facts(Topology("ring", 16))["spectral_gap"])  # 0.0507...
