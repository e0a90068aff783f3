"""`zenmesh mcp`: the federation as tools for coding agents, by the Model Context Protocol."""
