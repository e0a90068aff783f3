"""The type of an agent's error, such as the name of a Python exception class.

A type refines the error's code, so the borrower stores the two together, as in `run_failed:CardDeclined`.
"""

from __future__ import annotations

import re

from zenmesh.codes import Coded, code_in

MAX_ERROR_TYPE = 128  # characters

_NAME = re.compile(rf"[\w.]{{1,{MAX_ERROR_TYPE}}}")


class TypedError(Coded):
    """An error message with a code and a type."""

    type: str = ""


def valid_type(name: object) -> str:
    """Return an error type that an agent or a lender has reported, or "" if it is not a name."""
    return name if isinstance(name, str) and _NAME.fullmatch(name) else ""


def with_type(code: str, text: str, type_: str) -> TypedError:
    error = TypedError(code, text)
    error.type = valid_type(type_)
    return error


def join_code(error: str) -> str:
    """Return an error's code and type in their stored form."""
    return f"{error.code}:{error.type}" if isinstance(error, TypedError) and error.type else code_in(error)


def split_code(stored: str) -> tuple[str, str]:
    """Return the code and the type in the result of `join_code`."""
    code, _, type_ = stored.partition(":")
    return code, type_
