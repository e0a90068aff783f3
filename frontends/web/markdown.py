"""Converts Markdown to an element tree for the web UI to render. No HTML is generated or parsed.

HTML in the source is shown as text. Links must use http or https, and images become links.

Rendering Markdown normally hides some text: URLs, titles, extra table cells and overly nested content. A reviewer
must see all of that text, so `parse_completely` displays URLs explicitly. If rendering a block would still hide any
text, the block's raw source is shown instead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Annotated, Any, TypedDict

import msgspec
from markdown_it import MarkdownIt
from markdown_it.token import Token
from pygments.lexers import find_lexer_class_by_name

from frontends.web.colours import Tree, coloured
from zenmesh.errors import UsageError
from zenmesh.files.git.visible import MAX_LINE, visible

MAX_TEXTS = 200  # in one request
MAX_TEXT = 200_000  # characters
MAX_COLOURED = 8000  # characters per code block; lexers are slow on some input
MAX_DEPTH = 40  # element nesting depth

_PARSER = MarkdownIt("commonmark", {"html": False}).enable(["table", "strikethrough"])
_WEB = re.compile(r"https?://", re.IGNORECASE)
_LANGUAGES = frozenset({
    "bash", "c", "cpp", "csharp", "css", "diff", "go", "html", "java", "javascript", "js", "json", "jsx", "kotlin",
    "php", "py", "python", "ruby", "rust", "sh", "shell", "sql", "swift", "toml", "ts", "tsx", "typescript", "yaml",
})  # fmt: skip
# Link references are disabled, so that every line belongs to a block. Reference definitions are the usual way to hide
# a comment in Markdown.
_COMPLETE_PARSER = MarkdownIt("commonmark", {"html": False}).enable(["table", "strikethrough"]).disable("reference")
_SYNTAX = re.compile(r"[\s!-/:-@\[-`{-~]+")  # blanks and ASCII's punctuation


class ParseMarkdown(msgspec.Struct, forbid_unknown_fields=True):
    """Parse Markdown texts for the web UI."""

    texts: Annotated[list[Annotated[str, msgspec.Meta(max_length=MAX_TEXT)]], msgspec.Meta(max_length=MAX_TEXTS)]
    """The Markdown texts to parse."""
    complete: bool = False
    """If true, the result shows all text in the source, including text that Markdown normally hides."""


class Documents(TypedDict):
    """Parsed Markdown texts."""

    documents: list[list[Any]]
    """A list of nodes for each text. A node is a string, or a list of a tag, its attributes and its children."""


def documents(body: bytes) -> Documents:
    """Handle a `markdown` request. Raises UsageError if `body` is invalid."""
    try:
        request = msgspec.json.decode(body, type=ParseMarkdown)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UsageError(f'markdown expects {{"texts": [TEXT]}}: {error}') from None
    return {"documents": list(map(parse_completely if request.complete else parse, request.texts))}


def parse(text: str) -> list[Tree]:
    """Parse Markdown, and return one tree for each top-level block."""
    return _trees(_flat(_PARSER.parse(text)))


def parse_completely(text: str) -> list[Tree]:
    """Parse Markdown like `parse`, but ensure that all text in the source remains visible."""
    lines = [_visible(line.removesuffix("\r")) for line in text.split("\n")]
    tokens = _COMPLETE_PARSER.parse("\n".join(lines))
    starts = [(place, token.map[0]) for place, token in enumerate(tokens) if token.map and not token.level]
    trees: list[Tree] = []
    for (first, top), (end, bottom) in pairwise([*starts, (len(tokens), len(lines))]):
        block, source = _trees(_written_out(_flat(tokens[first:end]))), "\n".join(lines[top:bottom]).rstrip()
        shown = iter(_text_of(block))
        trees += block if all(letter in shown for letter in _SYNTAX.sub("", source)) else [["pre", {}, source]]
    return trees


def _visible(line: str) -> str:
    return "".join(visible(line[start : start + MAX_LINE]) for start in range(0, len(line), MAX_LINE))


def _written_out(tokens: Iterable[Token]) -> Iterator[Token]:
    """Yield the Markdown `tokens`, adding tokens that make link targets and code block languages visible.

    Numbered list items keep the numbers from the source instead of being renumbered.
    """
    target = ""
    for token in tokens:
        if token.type in ("link_open", "image"):
            target = " ".join(str(value) for value in token.attrs.values() if value)
        elif token.type == "list_item_open" and token.info:
            token.attrs["value"] = token.info
        elif token.type == "fence" and token.info:
            yield Token("aside", "small", 0, content=token.info)
        yield token
        if token.type in ("link_close", "image") and token.markup != "autolink":
            yield Token("aside", "small", 0, content=f" ({target})")


def _text_of(trees: Sequence[Tree]) -> str:
    return "".join(tree if isinstance(tree, str) else tree[1].get("value", "") + _text_of(tree[2:]) for tree in trees)


def _trees(tokens: Iterable[Token]) -> list[Tree]:
    stack: list[list[Any]] = [[]]
    for token in tokens:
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
        case "list_item_open":
            return ["li", dict(token.attrs)]
        case "th_open" | "td_open" if "style" in token.attrs:
            return [token.tag, {"class": str(token.attrs["style"]).removeprefix("text-align:")}]
    return [token.tag, {}]


def _leaf(token: Token) -> Tree:
    match token.type:
        case "softbreak" | "hardbreak" | "hr":
            return [token.tag, {}]
        case "code_inline" | "aside":
            return [token.tag, {}, token.content]
        case "fence" | "code_block":
            language = next(iter(token.info.lower().split()), "")
            return ["pre", {}, *_coloured(token.content.removesuffix("\n"), language)]
        case "image":
            return [*_link(str(token.attrs["src"])), f"[image: {token.content}]" if token.content else "[image]"]
    return token.content


def _link(url: str) -> list[Any]:
    """Return a link element with its URL as the tooltip. A target that is not an http(s) URL becomes plain text."""
    if not _WEB.match(url):
        return ["span", {}]
    return ["a", {"href": url, "title": url, "target": "_blank", "rel": "noopener noreferrer"}]


def _coloured(code: str, language: str) -> Iterator[Tree]:
    if language not in _LANGUAGES or len(code) > MAX_COLOURED:
        yield code
        return
    for colour, text in coloured(code, find_lexer_class_by_name(language)):
        yield text if colour is None else ["span", {"class": colour}, text]
