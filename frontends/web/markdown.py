"""Turns Markdown into a tree of elements, which the page builds node by node. No HTML is made or read.

HTML in the text stays text. A link needs the scheme http or https, and an image is only a link.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Annotated, Any, TypedDict

import msgspec
from markdown_it import MarkdownIt
from markdown_it.token import Token
from pygments.lexers import get_lexer_by_name
from pygments.token import Comment, Generic, Keyword, Name, Number, String

from zenmesh.errors import UsageError

MAX_TEXTS = 200  # in one request
MAX_TEXT = 200_000  # characters
MAX_COLOURED = 8000  # characters of a block of code. Lexers are slow on some text.
MAX_DEPTH = 40  # of elements in elements

Tree = str | list[Any]  # a text, or [tag, attributes, *children]

_PARSER = MarkdownIt("commonmark", {"html": False}).enable(["table", "strikethrough"])
_WEB = re.compile(r"https?://", re.IGNORECASE)
_LANGUAGES = frozenset({
    "bash", "c", "cpp", "csharp", "css", "diff", "go", "html", "java", "javascript", "js", "json", "jsx", "kotlin",
    "php", "py", "python", "ruby", "rust", "sh", "shell", "sql", "swift", "toml", "ts", "tsx", "typescript", "yaml",
})  # fmt: skip
_COLOURS = {
    Comment: "comment",
    Keyword: "keyword",
    Name.Tag: "keyword",
    String: "string",
    Number: "number",
    Name.Function: "name",
    Name.Class: "name",
    Name.Builtin: "name",
    Generic.Inserted: "added",
    Generic.Deleted: "removed",
}


class ParseMarkdown(msgspec.Struct, forbid_unknown_fields=True):
    """Parse texts in Markdown, for the page."""

    texts: Annotated[list[Annotated[str, msgspec.Meta(max_length=MAX_TEXT)]], msgspec.Meta(max_length=MAX_TEXTS)]


class Documents(TypedDict):
    """A list of nodes for each text. A node is a string, or a list of a tag, its attributes and its children."""

    documents: list[list[Any]]


def documents(body: bytes) -> Documents:
    """Answer the request in `body`. Raises UsageError."""
    try:
        request = msgspec.json.decode(body, type=ParseMarkdown)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UsageError(f'markdown takes {{"texts": [TEXT]}}: {error}') from None
    return {"documents": [parse(text) for text in request.texts]}


def parse(text: str) -> list[Tree]:
    """Parse Markdown, and return one tree for each top-level block."""
    stack: list[list[Any]] = [[]]
    for token in _flat(_PARSER.parse(text)):
        if token.nesting < 0:
            stack.pop()
        elif token.nesting == 0:
            stack[-1].append(_leaf(token))
        elif token.hidden or len(stack) > MAX_DEPTH:  # a paragraph of a tight list is hidden
            stack.append(stack[-1])
        else:
            stack[-1].append(element := _opened(token))
            stack.append(element)
    return stack[0]


def _flat(tokens: Sequence[Token]) -> Iterator[Token]:
    for token in tokens:
        yield from (token.children or ()) if token.type == "inline" else (token,)


def _opened(token: Token) -> list[Any]:
    match token.type:
        case "link_open":
            return _link(str(token.attrs["href"]))
        case "heading_open":  # h1 and h2 are reserved for the page itself
            return [f"h{min(int(token.tag[1]) + 2, 6)}", {}]
        case "ordered_list_open":
            return ["ol", {"start": token.attrs.get("start", 1)}]
        case "th_open" | "td_open" if "style" in token.attrs:
            return [token.tag, {"class": str(token.attrs["style"]).removeprefix("text-align:")}]
    return [token.tag, {}]


def _leaf(token: Token) -> Tree:
    match token.type:
        case "softbreak" | "hardbreak" | "hr":
            return [token.tag, {}]
        case "code_inline":
            return ["code", {}, token.content]
        case "fence" | "code_block":
            language = next(iter(token.info.lower().split()), "")
            return ["pre", {}, *_coloured(token.content.removesuffix("\n"), language)]
        case "image":
            return [*_link(str(token.attrs["src"])), f"[image: {token.content}]" if token.content else "[image]"]
    return token.content


def _link(url: str) -> list[Any]:
    """Return a link element whose tooltip is its URL. Other targets than http(s), such as paths, become text."""
    if not _WEB.match(url):
        return ["span", {}]
    return ["a", {"href": url, "title": url, "target": "_blank", "rel": "noopener noreferrer"}]


def _coloured(code: str, language: str) -> Iterator[Tree]:
    if language not in _LANGUAGES or len(code) > MAX_COLOURED:
        yield code
        return
    lexemes = get_lexer_by_name(language, stripnl=False, ensurenl=False).get_tokens(code)
    for colour, run in groupby(lexemes, lambda lexeme: _colour(lexeme[0])):
        text = "".join(part for _, part in run)
        yield text if colour is None else ["span", {"class": colour}, text]


def _colour(kind: Any) -> str | None:
    return next((colour for known, colour in _COLOURS.items() if kind in known), None)
