"""`zenmesh mcp`: exposes the federation as tools for coding agents, using the Model Context Protocol."""
