"""Assertions about errors and warnings that do not depend on a message's wording.

Identify a case by its class, code or offence. Pass as `parts` the values that the message must contain, such as a
path, a number or a suggested command. If several causes share a code, add a short phrase that tells them apart.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import pytest

from wire.errors import FailureKind
from zenmesh.codes import code_in


def mentions(text: str, *parts: str) -> bool:
    """Return True if `text` contains all of `parts`, in this order and on the same line."""
    return re.search(".*".join(map(re.escape, parts)), text) is not None


@contextmanager
def raises(kind: type[BaseException], *parts: str, **attributes: object) -> Iterator[pytest.ExceptionInfo[Any]]:
    """Like `pytest.raises`, but the error must also have `attributes`, and its message must mention `parts`."""
    with pytest.raises(kind) as caught:
        yield caught
    found = {name: getattr(caught.value, name) for name in attributes}
    assert found == attributes, f"expected {attributes}, got {found}: {caught.value}"
    assert mentions(str(caught.value), *parts), f"expected {parts} in: {caught.value}"


def failed_with(failure: Any, kind: FailureKind, *parts: str, code: str = "") -> bool:
    """Return True if `failure` has this `kind` and any given `code`, and its message mentions `parts`."""
    return failure.kind == kind and code in ("", code_in(failure.message)) and mentions(failure.message, *parts)


def ended_with(task: Mapping[str, Any], code: str, *parts: str) -> bool:
    """Return True if `task` has the error code `code`, and its error message mentions `parts`."""
    return task["error_code"] == code and mentions(task["error"], *parts)


def warns(result: Mapping[str, Any], code: str, *parts: str) -> bool:
    """Return True if `result` has a warning with the code `code` that mentions `parts`."""
    warnings = zip(result["warning_codes"], result["warnings"], strict=True)
    return any(found == code and mentions(text, *parts) for found, text in warnings)
