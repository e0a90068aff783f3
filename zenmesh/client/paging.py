"""Reads the lists that a node returns in pages."""

from collections.abc import Iterator
from typing import Any

from zenmesh.client.session import Fields, Session


def read_pages(session: Session, operation: str, fields: Fields, name: str, cursor: str = "after") -> Iterator[Any]:
    """Yield the list `name` of each page. The request field `cursor` receives the previous page's `next`."""
    while True:
        page = session.retry(operation, fields)
        yield page[name]
        if page["next"] is None:
            return
        fields = {**fields, cursor: page["next"]}


def read_rows(session: Session, operation: str, fields: Fields, name: str, cursor: str = "after") -> Iterator[Any]:
    """Like `read_pages`, but yield the items of those lists."""
    for page in read_pages(session, operation, fields, name, cursor):
        yield from page
