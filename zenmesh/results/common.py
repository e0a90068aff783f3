"""Value types that several results use."""

from typing import Annotated, Literal

from msgspec import Meta

Id = Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]
Hash = Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
Hex = Annotated[str, Meta(pattern="^([0-9a-f]{2})+$")]
PeerId = Annotated[str, Meta(pattern="^12D3Koo[1-9A-HJ-NP-Za-km-z]+$")]
Cost = float  # resource units per hour
TaskState = Literal["QUEUED", "RUNNING", "DONE", "FAILED", "CANCELLED"]
ReviewState = Literal["waiting", "accepting", "accepted", "rejected", "sent_back", "expired", "replaced", "withdrawn"]
Priority = Literal["low", "normal", "high", "critical"]
ReportAnswer = Literal["ok", "asking", "refused", "unreachable", "unsupported"]
