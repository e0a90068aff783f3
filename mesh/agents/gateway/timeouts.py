"""Timeouts for model responses. The presets also import this module, so it avoids slow imports."""

SILENCE_S = 900  # a model may think for minutes before its first byte
LOCAL_SILENCE_S = 3600  # a model without a GPU reads some tens of tokens a second
AGENT_SILENCE_S = LOCAL_SILENCE_S + 60  # an agent that hung up first would ask again, and each try would be counted


def is_local(url: str) -> bool:
    """Return True for a plain HTTP server, which is on the lender's machine or local network."""
    return url.startswith("http:")
