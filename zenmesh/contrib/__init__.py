"""Optional adapters that run the model and tool calls of agent frameworks as durable steps.

Each public module imports its framework, which zenmesh does not install. Nothing else in zenmesh imports this
package. docs/reference/stability.md lists the stable names.
"""

from typing import TypeVar

__all__ = ["declare_stateless", "not_stored"]

_Class = TypeVar("_Class", bound=type)

_STATELESS: set[str] = set()


def not_stored(kind: _Class) -> _Class:
    """Mark a class whose instances are not part of a task's state, such as a client or a long-lived service.

    A tool's changes to them are neither sent to the borrower nor repeated in a replay.
    """
    kind.__zenmesh_not_stored__ = True  # type: ignore[attr-defined]
    return kind


def declare_stateless(*names: str) -> None:
    """Declare that these MCP servers keep no state in a session, so that a replay may continue in a new one.

    A server's name is the one that it reports to its clients. For a computer tool, pass the name of its class.
    """
    _STATELESS.update(names)
