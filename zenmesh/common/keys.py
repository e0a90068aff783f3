"""The default key of a task whose user gave none. Such a task has its id as its key.

The client makes that key, so that it can repeat a submission whose answer was lost. The last digits are a checksum,
by which the node tells it from a user's key and makes it the id. An older node takes it as any other key.
"""

from __future__ import annotations

from zlib import crc32

RANDOM_BYTES = 12


def default_key(random: bytes) -> str:
    """Return the 32 hex digits for `RANDOM_BYTES` random bytes."""
    return f"{random.hex()}{crc32(b'zenmesh' + random):08x}"


def is_default_key(key: str) -> bool:
    """Return True if `default_key` made this key."""
    try:
        return key == default_key(bytes.fromhex(key[: 2 * RANDOM_BYTES]))
    except ValueError:
        return False
