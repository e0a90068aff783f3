"""Commands that connect other programs to a node: `access`, `acp`, `hive` and `mcp`."""
