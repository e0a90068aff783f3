"""The core of a node: its rules (`protocol`), their I/O (`runtime`, `storage`) and its control socket (`api`).

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh._renamed  # noqa: F401  it keeps the imports of earlier releases working
