"""Finds a `Failed` that an agent framework has wrapped in its own exception, so that the task fails as intended."""

from __future__ import annotations

_FRAMEWORKS = ("agents", "pydantic_ai", "pydantic_graph", "langgraph", "langchain", "langchain_core")


def unwrap_cause(error: BaseException, kind: type[BaseException]) -> BaseException:
    """Return the exception of the class `kind` that a framework has wrapped in `error`, or else `error` itself.

    An exception that the program raises from another is left alone, because the program has chosen its meaning.
    """
    chain = [error]
    for link in chain:
        if isinstance(link, kind):
            return link
        is_wrapper = type(link).__module__.partition(".")[0] in _FRAMEWORKS
        if is_wrapper and link.__cause__ is not None and link.__cause__ not in chain:
            chain.append(link.__cause__)
    return error
