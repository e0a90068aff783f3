"""`zenmesh acp`: exposes the federation to editors as an Agent Client Protocol agent."""
