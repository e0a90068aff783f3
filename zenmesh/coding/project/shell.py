"""Rewrite setup and check scripts so that a failure on any line fails the whole script.

`sh -e` alone is not enough: it continues after `a && b` if `a` fails, and after `! a` if `a` succeeds. However, it
does stop if such a line is followed by `(exit $?)`. `strict()` therefore inserts `(exit $?)` wherever a newline or a
`;` ends a command. The inserted command preserves the exit status, so it is harmless where the shell tests the
status, such as after `if` or before `||`.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

_GUARD = "; (exit $?)"
_BLANK = re.compile(r"(?:[ \t]|\\\n)*(?:#.*)?")
_OPERATOR = re.compile(r"<<<|<<-?|[<>]&|>\||&&|\|\||;;|[;&|()<>\n]")
_WORD_ENDS = " \t\n;&|()<>"
_LITERAL = re.compile(r"""(?:'[^']*'|"'")+""")  # as `shlex.quote` writes it
_OPENING = {"if", "then", "elif", "else", "while", "until", "do", "{", "!"}  # a command follows
_CLOSING = {"fi", "done", "esac", "}"}
_HEADS = {"for": ("\n", ";"), "case": (")", "esac")}  # with the tokens that end them
_FILTERS = {"tee", "tail", "head", "cat"}


class _Token(NamedTuple):
    text: str
    end: int


def strict(script: str) -> str:
    """Return a script for `sh -e` that exits at the first failing line. Line numbers are preserved."""
    tokens, parts, done = _tokens(script), [], 0
    inner = ((start, end, shlex.quote(strict(text))) for start, end, text in _inner_scripts(tokens))
    for start, end, text in sorted([*_guards(tokens), *inner]):
        parts += [script[done:start], text]
        done = end
    return "".join([*parts, script[done:]])


def hiding_filter(script: str) -> str:
    """Return the name of a filter program, such as `tee`, that hides failures in `script`, or "" if none does.

    A pipeline's exit status is that of its last program, so `pytest | tee log` succeeds even if pytest fails.
    """
    tokens, last = _tokens(script), ""
    words = [token.text for token in tokens]
    for before, word in zip(words, [*words[1:], "\n"], strict=False):
        if before == "|":
            last = word
        elif word in ("\n", ";", "&&", ")") and last in _FILTERS and "pipefail" not in words:
            return last
    return next(filter(None, (hiding_filter(text) for _, _, text in _inner_scripts(tokens))), "")


def _guards(tokens: list[_Token]) -> Iterator[tuple[int, int, str]]:
    """Yield a (start, end, text) edit that inserts `_GUARD` before each newline or `;` that ends a command."""
    at_start, is_complete, head_ends, last = True, False, tuple[str, ...](), _Token("", 0)
    for token in tokens:
        text = token.text
        if head_ends:  # the head of a loop, a pattern, or the parentheses of a function
            if (last.text, text) == ("for", "("):  # bash's `for ((…; …; …))`
                head_ends = ("do",)
            elif text in head_ends:
                at_start, is_complete, head_ends = True, text == "esac", ()
        elif text == ";;":
            head_ends = _HEADS["case"]
        elif text == "(" and not at_start:
            head_ends = (")",)
        elif at_start and text in _HEADS:
            head_ends = _HEADS[text]
        elif text in ("\n", ";", "&", "&&", "||", "|", "(") or (at_start and text in _OPENING):
            if text in ("\n", ";") and is_complete:
                yield last.end, last.end, _GUARD
            at_start, is_complete = True, False
        else:
            at_start, is_complete = text == ")" or (at_start and text in _CLOSING), True
        last = token


def _inner_scripts(tokens: list[_Token]) -> Iterator[tuple[int, int, str]]:
    """Yield the position and text of each script that is nested in `sh -e -c '…'`.

    Such nested scripts occur when the checks of several plan steps are combined into one command.
    """
    for at, (text, end) in enumerate(tokens):
        before = " ".join(["", *(token.text for token in tokens[max(0, at - 3) : at])])
        if before.endswith((" sh -ec", " sh -e -c")) and _LITERAL.fullmatch(text):
            yield end - len(text), end, shlex.split(text)[0]


def _tokens(script: str) -> list[_Token]:
    """Return the words and operators of a script, without comments and the text of here-documents."""
    with suppress(RecursionError):
        return list(_scan(script, 0))
    return []


def _scan(script: str, at: int) -> Iterator[_Token]:
    last, delimiters = "", list[str]()
    while (at := _end(_BLANK, script, at)) < len(script):
        end = _end(_OPERATOR, script, at) if script[at] in _WORD_ENDS else _text_end(script, at, _WORD_ENDS)
        text, at = script[at:end], end
        yield _Token(text, end)
        if last in ("<<", "<<-"):
            delimiters.append(r"\t*" * (last == "<<-") + re.escape(re.sub(r"""['"\\]""", "", text)))
        while text == "\n" and delimiters:
            at = _end(re.compile(rf"(?ms).*?^{delimiters.pop(0)}$\n?|.*"), script, at)
        last = text


def _text_end(script: str, at: int, ends: str, *, quoted: bool = False) -> int:
    """Return the position of the first character in `ends` that is outside quotes and substitutions."""
    while at < len(script) and script[at] not in ends:
        if script[at] == "\\":
            at += 2
        elif script[at] == "`":
            at = _end(re.compile(r"(?s)`(?:\\.|[^`])*`?"), script, at)
        elif script[at] == "'" and not quoted:
            at = script.find("'", at + 1) + 1 or len(script)
        elif script[at] == '"':
            at = _text_end(script, at + 1, '"', quoted=True) + 1
        elif script.startswith("${", at):
            at = _text_end(script, at + 2, "}", quoted=quoted) + 1
        elif script.startswith("$(", at):
            at = _substitution_end(script, at + 1)
        else:
            at += 1
    return min(at, len(script))


def _substitution_end(script: str, at: int) -> int:
    """Return the position just after the parenthesis that closes the opening parenthesis at position `at`."""
    arithmetic = script.startswith("((", at)  # `<<` is a shift there, not a here-document
    tokens = (_Token(script[one], one + 1) for one in range(at, len(script))) if arithmetic else _scan(script, at)
    opened: list[str] = []
    last = ""
    for text, end in tokens:
        if text == "(" or (text == "case" and last in ("\n", ";", "(", "&&", "||", "|", *_OPENING)):
            opened.append(text)
        elif (opened[-1], text) in (("(", ")"), ("case", "esac")):
            opened.pop()
        if not opened:
            return end
        last = text
    return len(script)


def _end(pattern: re.Pattern[str], script: str, at: int) -> int:
    found = pattern.match(script, at)
    assert found is not None, "the caller guarantees a match"
    return found.end()
