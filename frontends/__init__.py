"""The front ends of a node: commands, chat, editor, MCP, page, hive and demo. They parse and render.

This package is internal. docs/reference/stability.md says which names keep working.
"""

import zenmesh  # noqa: F401  it keeps the imports of earlier releases working
