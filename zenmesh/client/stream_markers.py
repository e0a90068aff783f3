"""The markers that `Task.stream` yields between the values that an agent wrote."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class StreamRestart:
    """A new attempt wrote the following values.

    The agent's function was called again, so it may repeat what it wrote before. The last values of the previous
    attempt may be missing.
    """


@dataclass(frozen=True)
class StreamGap:
    """Values are missing here: your node has discarded an earlier attempt's values, or does not know the cursor."""
