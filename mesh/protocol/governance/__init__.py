"""How a node takes part in blocks, proposals and votes."""
