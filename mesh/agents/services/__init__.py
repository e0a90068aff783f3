"""A project's services, such as a database. They run alongside the setup, each turn and the check.

Each sandbox has its own network, so the services start afresh in each one, under the same limits as its command.
`script.py` starts and stops them around a command. `turn.py` does so in a coding agent's sandbox, which predates the
task and may outlive it. Any other agent is wrapped in the script.
"""
