"""Assembles and starts a node: home, keys, configuration, the composition root, services.

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh  # noqa: F401  it keeps the imports of earlier releases working
