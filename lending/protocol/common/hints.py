"""Hints: text beside a JSON value that describes what JSON cannot express, such as a model's unset fields.

Nodes store and forward it without reading it. `zenmesh/agent/conversion/hints.py` defines its format. A 0.11 node
drops it, and the receiver then reads the JSON value alone.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from zenmesh.agent_contract import MAX_HINTS

Hints = Annotated[str, Meta(max_length=MAX_HINTS, pattern=r"^[ -~]*\Z")]
