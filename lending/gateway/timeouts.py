"""Timeouts for model responses. This module must be fast to import, because the presets also use it."""

SILENCE_S = 900  # a model may think for minutes before its first byte
LOCAL_SILENCE_S = 3600  # a model without a GPU reads only tens of prompt tokens per second
# Longer than the gateway's timeouts: an agent that timed out first would retry, and each retry would be billed.
AGENT_SILENCE_S = LOCAL_SILENCE_S + 60


def is_local(url: str) -> bool:
    """Return True if `url` uses plain HTTP.

    Such a server is assumed to be on the lender's machine or local network.
    """
    return url.startswith("http:")
