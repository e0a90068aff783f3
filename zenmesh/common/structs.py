"""Make msgspec types safe to decode from several threads.

msgspec reads a type's annotations when it first decodes it, and publishes the result before it is complete. A second
thread that decodes the type at that moment causes a segmentation fault (seen in msgspec 0.22). Modules whose code
runs in threads therefore call `prepare` at import time.
"""

import msgspec


def prepare(*kinds: type) -> None:
    """Make msgspec process the given types and their field types now, before any thread decodes them."""
    for kind in kinds:
        msgspec.msgpack.Decoder(kind)
