"""The operations that the web server exposes, and the scope that each requires.

An operation that is not listed is never served, regardless of the token. Never add an operation that accepts a local
path, configures a program to run, or signs tickets or certificates. Such operations are restricted to the control
socket.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum


class Scope(StrEnum):
    """The permission levels of a token. Each scope includes the permissions of all scopes listed before it."""

    READ = "read"
    TASKS = "tasks"
    ADMIN = "admin"

    def includes(self, other: Scope) -> bool:
        order = list(Scope)
        return order.index(self) >= order.index(other)


SCOPES: Mapping[str, Scope] = {
    "status": Scope.READ,
    "federation/status": Scope.READ,
    "federation/agents": Scope.READ,
    "peers": Scope.READ,
    "usage": Scope.READ,
    "usage/month": Scope.READ,
    "lent/list": Scope.READ,
    "members": Scope.READ,
    "agents": Scope.READ,
    "agents/schema": Scope.READ,
    "leases": Scope.READ,
    "migrations": Scope.READ,
    "drain/status": Scope.READ,
    "proposals": Scope.READ,
    "decisions": Scope.READ,
    "decisions/follow": Scope.READ,
    "task/list": Scope.READ,
    "task/show": Scope.READ,
    "task/wait": Scope.READ,
    "task/review": Scope.READ,
    "task/logs": Scope.READ,
    "task/tree": Scope.READ,
    "task/messages": Scope.READ,
    "task/diff": Scope.READ,
    "task/size": Scope.READ,
    "markdown": Scope.READ,
    "task/events": Scope.READ,
    "task/output": Scope.READ,
    "task/stream": Scope.READ,
    "task/stream-many": Scope.READ,
    "task/find": Scope.READ,
    "task/counts": Scope.READ,
    "task/input": Scope.READ,
    "task/wait-many": Scope.READ,
    "conversation/list": Scope.READ,
    "conversation/show": Scope.READ,
    "conversation/waiting": Scope.READ,
    "question/list": Scope.READ,
    "question/form": Scope.READ,
    "session/list": Scope.READ,
    "session/show": Scope.READ,
    "request/sent": Scope.READ,
    "plan/list": Scope.READ,
    "plan/show": Scope.READ,
    "files/get": Scope.READ,
    "memory/get": Scope.READ,
    "memory/list": Scope.READ,
    "shared/get": Scope.READ,
    "shared/list": Scope.READ,
    "memory/watch": Scope.READ,
    "messages/read": Scope.READ,
    "task/submit": Scope.TASKS,
    "task/submit-many": Scope.TASKS,
    "task/standby": Scope.TASKS,
    "task/say": Scope.TASKS,
    "task/check": Scope.TASKS,
    "question/shown": Scope.TASKS,
    "task/answer": Scope.TASKS,
    "task/send": Scope.TASKS,
    "task/cancel": Scope.TASKS,
    "task/cancel-batch": Scope.TASKS,
    "plan/run": Scope.TASKS,
    "plan/cancel": Scope.TASKS,
    "task/rm": Scope.TASKS,
    "session/rm": Scope.TASKS,
    "task/retry": Scope.TASKS,
    "task/dismiss": Scope.TASKS,
    "conversation/rewind": Scope.TASKS,
    "project/askable": Scope.TASKS,
    "project/ask": Scope.TASKS,
    "project/wait": Scope.TASKS,
    "project/cancel": Scope.TASKS,
    "project/request": Scope.TASKS,
    "conversation/dismiss": Scope.TASKS,
    "conversation/rm": Scope.TASKS,
    "files/missing": Scope.TASKS,
    "files/put": Scope.TASKS,
    "lease/request": Scope.TASKS,
    "lease/release": Scope.TASKS,
    "booking/request": Scope.TASKS,
    "booking/release": Scope.TASKS,
    "booking/cancel": Scope.ADMIN,
    "memory/put": Scope.TASKS,
    "memory/remove": Scope.TASKS,
    "shared/put": Scope.TASKS,
    "shared/add": Scope.TASKS,
    "shared/discard": Scope.TASKS,
    "shared/increment": Scope.TASKS,
    "shared/remove": Scope.TASKS,
    "messages/publish": Scope.TASKS,
    "messages/publish-many": Scope.TASKS,
    "task/steps": Scope.ADMIN,
    "migrate": Scope.ADMIN,
    "migration/cancel": Scope.ADMIN,
    "migration/reclaim": Scope.ADMIN,
    "drain": Scope.ADMIN,
    "lent/show": Scope.ADMIN,
    "lent/stop": Scope.ADMIN,
    "lent/unblock": Scope.ADMIN,
    "trust/remove": Scope.ADMIN,
    "request/received": Scope.ADMIN,
    "review/list": Scope.ADMIN,
    "review/show": Scope.ADMIN,
    "review/diff": Scope.ADMIN,
    "review/files": Scope.ADMIN,
    "review/accept": Scope.ADMIN,
    "review/reject": Scope.ADMIN,
    "review/send-back": Scope.ADMIN,
    "propose": Scope.ADMIN,
    "vote": Scope.ADMIN,
    "admit": Scope.ADMIN,
}
