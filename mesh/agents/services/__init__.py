"""A project's services, such as a database. They run alongside the setup, each turn and the check.

Each sandbox has its own network, so the services are started separately in each sandbox, and share the limits of the
command that runs there. `script.py` provides a wrapper that starts and stops them around a command, which is used for
most agents. A coding agent's sandbox starts before the task and may outlive it, so `turn.py` starts and stops the
services for each of its turns.
"""
