"""A value for each field of `AgentOptions`. The tests send them to an agent, and derive tasks from them."""

EXAMPLES = {
    "memory_prefix": "notes/",
    "start_in": "src",
    "project_tools": True,
    "topic_prefix": "alerts/",
}
