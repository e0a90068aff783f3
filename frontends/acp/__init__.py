"""`zenmesh acp`: the federation as an agent of the Agent Client Protocol, for editors."""
