"""The results of a node's operations, as typed dictionaries.

Commands print these objects with `--json`. New versions may add fields, but never change existing ones. Timestamps
end in `_ms` and are in milliseconds since 1970. The JSON schemas and the API reference are generated from these
types and the docstring below each field. docs/reference/stability.md lists the stable names.
"""

# ruff: noqa: F403
from zenmesh.results.agents import *
from zenmesh.results.common import *
from zenmesh.results.conversations import *
from zenmesh.results.leases import *
from zenmesh.results.members import *
from zenmesh.results.memory import *
from zenmesh.results.operations import *
from zenmesh.results.plans import *
from zenmesh.results.projects import *
from zenmesh.results.proposals import *
from zenmesh.results.sessions import *
from zenmesh.results.status import *
from zenmesh.results.task_data import *
from zenmesh.results.task_steps import *
from zenmesh.results.tasks import *
from zenmesh.results.usage import *
