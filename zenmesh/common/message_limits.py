"""The size limits of published messages, which both the client and the node check."""

from zenmesh.codes import Code, Coded

MAX_TOPIC = 100  # bytes of UTF-8
MAX_MESSAGE = 16_000  # bytes of JSON; with its topic, a message must fit in one log entry
MAX_REQUEST = 160_000  # bytes of JSON in one request, which must fit in one gossiped batch


def too_large(size: int) -> Coded:
    """Return the error message for a message of `size` bytes."""
    return Coded(
        Code.MESSAGE_TOO_LARGE,
        f"the message is {size} bytes of JSON, but the limit is {MAX_MESSAGE}: split it, or store the data elsewhere"
        " and publish a reference to it",
    )
