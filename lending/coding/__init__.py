"""Support for coding agents.

acp/                the adapter that runs them behind the agent contract
presets.py          applies a pool's settings to its preset
projects/           the lender's own projects, which they read or change
project_services/   runs a project's background services, such as a database
"""
