"""Make msgspec types safe to decode from several threads.

msgspec reads a type's annotations the first time that the type is decoded, and exposes the resulting type information
before that information is complete. A second thread that decodes the type at that moment causes a segmentation fault
(seen in msgspec 0.22). Modules whose code runs in threads therefore call `prepare` at import time.
"""

import msgspec


def prepare(*kinds: type) -> None:
    """Make msgspec process the given types and their field types now, before any thread decodes them."""
    for kind in kinds:
        msgspec.msgpack.Decoder(kind)
