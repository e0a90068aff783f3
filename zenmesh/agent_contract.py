"""The limits and names that a Python worker and the nodes must agree on."""

from __future__ import annotations

MAX_WRITE = 256 << 10  # bytes of JSON in one value of a stream
MAX_STREAM = 1 << 20  # bytes of JSON in one attempt, including a newline after each value

# The steps that zenmesh stores for its own use. They are ordinary step records, so every borrower, voter and backup
# since 0.9 keeps them, even if it does not know what they mean.
_RESERVED = "\x1fzenmesh:"
TIMER = f"{_RESERVED}timer:"  # starts the name of a question that only waits for its timeout
HISTORY = f"{_RESERVED}history:"  # starts the name of a page of the task's history
HAS_HANDLERS = f"{HISTORY}handlers"  # the worker has registered a cancellation handler
CANCELLED = f"{HISTORY}cancelled"  # the borrower has started a task that runs those handlers


def page_name(number: int) -> str:
    return f"{HISTORY}{number}"


def is_reserved(name: str) -> bool:
    return name.startswith(_RESERVED)


def exceeded_limit(size: int, written: int) -> str:
    """Return the error for adding a value of `size` bytes to a stream of `written` bytes, or "" if it fits."""
    if size > MAX_WRITE:
        return f"a streamed value of {size:,} bytes exceeds the limit of {MAX_WRITE >> 10} KiB: write it in parts"
    if written + size + 1 > MAX_STREAM:
        return f"the task's stream exceeds the limit of {MAX_STREAM >> 20} MiB: return large output as files instead"
    return ""
