"""Makes a type safe to decode in several threads.

msgspec reads a type's annotations when it first decodes it, and stores the result before that is complete. A second
thread that decodes the type at that moment ends the process with a segmentation fault (seen in msgspec 0.22). So a
module whose code runs in threads calls `prepare` when it is imported.
"""

import msgspec


def prepare(*kinds: type) -> None:
    """Have msgspec read the annotations of these types, and of the types in their fields."""
    for kind in kinds:
        msgspec.msgpack.Decoder(kind)
