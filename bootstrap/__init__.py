"""Assembles and starts a node: home, keys, configuration, the composition root, services.

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh._renamed  # noqa: F401  imports of earlier releases keep working
