"""Runs a project's services, such as a database, during the setup command, the agent's turns and the check command.

Each sandbox has its own network, so each starts its own copy of the services. The services count toward that
sandbox's resource limits.

For most agents, `script.py` wraps the command in a script that starts and stops the services. A coding agent's
sandbox starts before its task arrives and may outlive the task, so `turn.py` starts and stops the services for each
turn.
"""
