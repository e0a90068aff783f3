"""Optional adapters that run the model and tool calls of agent frameworks as durable steps.

Each public module imports its framework, which zenmesh does not install. Nothing else in zenmesh imports this
package. docs/reference/stability.md lists the stable names.
"""
