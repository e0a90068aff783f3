"""The federation's chain: its members, their keys and their decisions. The package is pure and does no I/O.

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh  # noqa: F401  it keeps the imports of earlier releases working
