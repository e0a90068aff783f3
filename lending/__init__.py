"""Tasks, leases, migration and agents: the application that runs on the mesh.

    protocol/           the rules for borrowers and lenders, as pure services of the node

The other folders do the I/O that those rules request:

    agents/             runs pools of agent processes, and each task on one of them
    sandbox/            isolates an agent's process
    workspaces/         manages the directories in which agents work
    gateway/            proxies an agent's requests to models and allowed hosts
    coding/             adapts coding agents to the agent contract, and provides their projects
    ray/                runs agents on a Ray cluster
    storage/            stores files and the archive of tasks
    common/             helpers for the folders above

This package is internal. docs/reference/stability.md lists the names that are stable.
"""

from zenmesh.common.shadowed import import_shadowed

import_shadowed(__name__)
