"""Decides which attributes of a library's exception may be stored, where the borrower can read them.

Libraries attach whatever they were working on: `JSONDecodeError.doc` is a whole file, `AttributeError.obj` may be the
lender's settings, and a database error has the query's parameters. So only codes, an HTTP response, and values that
the message already shows are stored.
"""

from __future__ import annotations

import datetime
import re
from enum import Enum
from types import MemberDescriptorType

from zenmesh.agent.common.program import is_own_module
from zenmesh.agent.replay.error_attributes import is_http, is_record

_MAX_CODE = 128  # characters
_CODE = re.compile(
    r".*(code|status|errorname)|sqlstate|type|param|reason|strerror|encoding|request_id|retry_after(_s)?"
)
_RESPONSE = ("response", "body", "http_body", "json_body")
_STATUS = {"response", "status", "status_code", "http_status"}  # without one, `body` may be that of a request
# An agent framework reads its own exceptions in a replay. They describe the conversation, which its adapter stores.
_OWN_PACKAGES = ("zenmesh", "agents", "pydantic_ai", "langgraph", "langchain_core")


def may_store(error: Exception, name: str, value: object, message: str) -> bool:
    """Return True if an attribute of `error` was set by the program or by zenmesh, or reveals nothing private."""
    if type(value).__name__ == "RunErrorDetails":  # the Agents SDK attaches the run's context and instructions
        return False
    if name.startswith("zenmesh_") or name == "__notes__" or _is_own_attribute(type(error), name):
        return True
    if name in _RESPONSE and isinstance(value, str | bytes | dict | list) and vars(error).keys() & _STATUS:
        return True
    if isinstance(value, int | float | datetime.timedelta) and name != "obj":
        return True
    if isinstance(value, str) and len(value) <= _MAX_CODE and _CODE.fullmatch(name):
        return True
    return is_shown(value, message)


def omit_cookies(error: Exception, state: dict[str, object]) -> dict[str, object]:
    """Return the attributes of `error`, without the cookies in a library's copy of the response headers."""
    if type(headers := state.get("headers")) is not dict or is_own_module(type(error).__module__):
        return state
    return {**state, "headers": {name: text for name, text in headers.items() if str(name).lower() != "set-cookie"}}


def is_shown(value: object, message: str) -> bool:
    """Return True if the stored form of `value` reveals no more than `message`."""
    if value is None or isinstance(value, bool | Enum | BaseException) or is_http(type(value)):
        return True  # the last two omit their own secrets
    if isinstance(value, dict | list | tuple | set | frozenset):
        return all(is_shown(item, message) for item in (value.items() if isinstance(value, dict) else value))
    if is_record(type(value)):  # its text may hide some fields
        return False
    return str(value) in message or repr(value) in message


def _is_own_attribute(kind: type, name: str) -> bool:
    """Return True if the class is the program's or zenmesh's, and does not inherit the attribute from a library's."""
    libraries = [one for one in kind.__mro__ if not _is_own_class(one)]
    if kind in libraries:
        return False
    if name == "args":  # they are those of the program's `raise`, unless a library's constructor has replaced them
        return not any(_list_names(one) or issubclass(one, UnicodeError) for one in libraries)
    return not any(
        isinstance(vars(one).get(name), MemberDescriptorType) or name in _list_names(one) for one in libraries
    )


def _is_own_class(kind: type) -> bool:
    return is_own_module(kind.__module__) or kind.__module__.partition(".")[0] in _OWN_PACKAGES


def _list_names(kind: type) -> tuple[str, ...]:
    """Return the names that a class's own constructor uses, which include the attributes that it sets."""
    return getattr(getattr(vars(kind).get("__init__"), "__code__", None), "co_names", ())
