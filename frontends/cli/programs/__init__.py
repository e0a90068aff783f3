"""Commands that connect other programs to a node: `access`, `a2a`, `hive` and `mcp`."""
