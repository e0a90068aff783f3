"""`Task.terms`: a task's user, schema, delay, session and starter, and its part in a request to a hosted agent.

Most tasks have none of these, and share `NO_TERMS`.
"""

from __future__ import annotations

from msgspec import Struct

from mesh.protocol.messages import Natural

MAX_SUBTASKS = 1000  # per task, counting started tasks and all levels of descendants


class Start(Struct, frozen=True, array_like=True, kw_only=True):
    """What a task that `task.start` has started keeps from its starter, or a cleanup from its subtask's parents."""

    by: str  # the starter's ID; empty for a subtask's cleanup
    payers: tuple[str, ...]  # the starter, and the tasks whose limits applied to the starter
    lenders: tuple[str, ...]  # the peers that ran the tasks that have led to it
    may_use_open_agents: bool  # the user named this swarm with `--to` for the first of those tasks
    max_subtasks: Natural = MAX_SUBTASKS


class Request(Struct, frozen=True, array_like=True, kw_only=True):
    """At the owner of a hosted agent: the request that a task was made for."""

    key: str  # the caller's
    id: bytes
    size: int  # of its input
    files_size: int = 0


class Terms(Struct, frozen=True, array_like=True, kw_only=True):
    """Part of a TASK record. New fields must be appended."""

    user: str = ""  # the person for whom the task was submitted, as its submitter claims
    schema: str = ""  # the hash of the schema that its lender must honor, in hexadecimal
    caller: bytes = b""  # at the owner of a hosted agent: the ID of the swarm whose request the task serves
    starts_ms: Natural = 0  # when its delay ends; 0 once it has
    start: Start | None = None
    session: str = ""  # the name of its session
    session_prefix: str | None = None  # its subtasks may use the sessions whose names start with this
    outer_session: str = ""  # the session of its nearest ancestor that has one, whose name its subtasks may use too
    place: int = 0  # its position in its session's line; 0 until it has joined
    turn: int = 0  # counts the tasks that the session has started, up to this one; 0 until it may start
    start_state: bytes = b""  # the digest of the session's state that it starts from
    has_messages: bool = False  # not a setting: a client has sent it a message, perhaps before its first attempt
    request: Request | None = None  # set together with `caller`, except in subtasks
    hops: int = 0  # how many hosted agents the task is serving, directly or through their calls
    is_hosted: bool = False  # it is a hosted agent's task or local subtask, whose code may call any swarm by name
    shows_error: bool = False  # the agent's own code raised the task's error, so a caller may read it
    owner: bytes = b""  # at the caller of a hosted agent: the ID of the swarm that has the task's current run
    has_superseded: bool = False  # not a setting: it has a record of `sessions/superseded.py`
    superseded_by: str = ""  # not a setting: the ID of the first task whose record has a copy of its input
    farther_sessions: tuple[str, ...] = ()  # those of its other ancestors, so that `task/rm` finds it by their names
    reserved: bool = False  # 0.11 has stored a flag here
    files_digest: bytes = b""  # identifies the names and contents of its files, if its client has sent that
    first_files: bytes | None = None  # the first upload of the same files with its key, which names the steps
    # The code and text of a cancellation that waits for a hosted agent's owner, or for a once-only action.
    cancellation: tuple[str, str] | None = None
    while_trusted: tuple[bytes, ...] = ()  # those of its `swarms` that may run it only as long as they are trusted
    is_set_aside: bool = False  # not a setting: `task/dismiss` has marked its failure as needing no attention
    has_owners_limit: bool = False  # with `caller`: a limit here or above was set by the owner's code or fleet


NO_TERMS = Terms()
