"""A client does not report a plain cancellation if a once-only action may have taken effect."""

import pytest

from zenmesh.client.cancelling import await_confirmation
from zenmesh.errors import Rejected


def test_an_unknown_outcome_is_raised() -> None:
    row = {
        "id": "a" * 32,
        "state": "CANCELLED",
        "warnings": ["it may have paid"],
        "warning_codes": ["unknown_outcome"],
    }
    with pytest.raises(Rejected, match="aaaaaaaa was cancelled, but it may have paid") as raised:
        await_confirmation(None, row)
    assert raised.value.error_code == "unknown_outcome"
