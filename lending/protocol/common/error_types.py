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
    subtask: str = ""  # the ID of the subtask that caused the error


def valid_type(name: object) -> str:
    """Return an error type that an agent or a lender has reported, or "" if it is not a name."""
    return name if isinstance(name, str) and _NAME.fullmatch(name) else ""


def valid_task_id(id_: object) -> str:
    return id_ if isinstance(id_, str) and re.fullmatch(r"[0-9a-f]{32}", id_) else ""


def with_type(code: str, text: str, type_: str, subtask: str = "") -> TypedError:
    error = TypedError(code, text)
    error.type, error.subtask = valid_type(type_), valid_task_id(subtask)
    return error


def join_code(error: str) -> str:
    """Return an error's code and type in their stored form."""
    return f"{error.code}:{error.type}" if isinstance(error, TypedError) and error.type else code_in(error)


def split_code(stored: str) -> tuple[str, str]:
    """Return the code and the type in the result of `join_code`."""
    code, _, type_ = stored.partition(":")
    return code, type_
