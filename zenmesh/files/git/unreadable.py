"""Identify the changed files that a reviewer cannot assess from their diff, and explain why.

Only contents and names are considered. Git's own test for binary files is not used, because a single NUL in a comment
triggers it. Files are streamed rather than read whole.
"""

from __future__ import annotations

import io
import re
from codecs import BOM_UTF8
from collections.abc import Iterator, Mapping
from enum import Enum, auto
from hashlib import sha256

from zenmesh.common.manifest import MIB, Kind
from zenmesh.files.git.visible import MAX_BLANKS, MAX_LINE, decoded, has_invisible_character, has_wide_gap
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.errors import Report
from zenmesh.files.trees.paths import file_name

MAX_LINES = 750_000  # in both versions of a file together; git needs up to 230 bytes per line
MAX_SEARCHED = 128 * MIB  # total new text in a change
_MAX_SUSPECTS = 50_000  # lines that are looked up in the old files
_LONG = 4 * MAX_LINE  # this many bytes make a long line in any language
_SAMPLE = 8000  # bytes at the start of a file, as in git

IS_BINARY = "is binary, so its contents are not shown"
TOO_MANY_LINES = f"has too many lines to compare (over {MAX_LINES:,}), so its changes are not shown"
NOT_SEARCHED = "was not scanned for hidden text, because the change is too large"
ODD_NAME = "has invisible characters or a long run of whitespace in its name"
INVISIBLE = "contains characters that are invisible or reorder text, such as NUL or a bidirectional override"
LONG_LINE = f"has a line longer than {MAX_LINE:,} characters"
WIDE_GAP = f"has text after {MAX_BLANKS} or more columns of whitespace"
KEYWORD = "has text in `$Id: … $`, which a checkout may replace"
ATTRIBUTES = "changes how git shows or checks out files"

_SIGNATURES = {
    b"png": rb"\x89PNG",
    b"jpg jpeg": rb"\xff\xd8\xff",
    b"gif": rb"GIF8",
    b"bmp": rb"BM",
    b"ico": rb"\0\0\x01\0",
    b"webp wav": rb"RIFF",
    b"avif heic mp4 mov m4a": rb"\0...ftyp",
    b"webm": rb"\x1a\x45\xdf\xa3",
    b"mp3": rb"ID3|\xff[\xe0-\xff]",
    b"ogg": rb"OggS",
    b"woff woff2 ttf otf": rb"wOF[F2]|\0\x01\0\0|OTTO",
    b"pdf": rb"%PDF-",
}
_MEDIA = {
    suffix: re.compile(start, re.DOTALL) for suffixes, start in _SIGNATURES.items() for suffix in suffixes.split()
}
_NO_TEXT = re.compile(r"[\x00-\x08\x0e-\x1f\udc80-\udcff]")
_PLAIN = bytes(range(0x20, 0x7F)) + b"\t\n"
_KEYWORD = re.compile(rb"\$Id:[^$]*\$")
_HARMLESS_ATTRIBUTE = re.compile(rb"[-!]?(?:text|eol|crlf|merge|whitespace|export-ignore|linguist-language)(?:=.*)?")


class Form(Enum):
    """How the change to one file is displayed."""

    TEXT = auto()  # line by line
    MEDIA = auto()  # an image, audio, video or font file: one line, without a warning
    BINARY = auto()
    LARGE = auto()  # text with too many lines


def form_of(path: bytes, edit: Edit) -> Form:
    """Classify an edit for display: as text, media, binary data, or too large to compare.

    The file type is determined from the new version, because that is the version that would be applied.
    """
    if (blob := edit.result or edit.base) is None:
        return Form.TEXT
    start = next(iter(blob.pieces()), b"")[:_SAMPLE]
    if b"\0" in start:
        signature = _MEDIA.get(path.rpartition(b".")[2].lower())
        if signature and signature.match(start) and blob.kind is Kind.FILE:
            return Form.MEDIA
        if 4 * len(_NO_TEXT.findall(text := decoded(start))) > len(text):
            return Form.BINARY
    versions = [one for one in (edit.base, edit.result) if one]
    is_large = sum(one.size for one in versions) > MAX_LINES and sum(map(line_count, versions)) > MAX_LINES
    return Form.LARGE if is_large else Form.TEXT


def line_count(blob: Blob) -> int:
    return sum(piece.count(b"\n") for piece in blob.pieces())


def unreadable(edits: Mapping[bytes, Edit]) -> dict[bytes, str]:
    """Map each file that may hide something from a reviewer to a sentence fragment that gives the reason.

    Only new content is considered: lines and files that the change leaves as they are, or merely moves, are ignored.
    """
    found, texts, room = dict[bytes, str](), dict[bytes, Blob](), MAX_SEARCHED
    gone = [edit.base for edit in edits.values() if edit.base and not edit.result]
    moved: set[bytes] | None = None
    for path, edit in edits.items():
        if file_name(path) == ".gitattributes" and _attributes(edit.base) != _attributes(edit.result):
            found[path] = ATTRIBUTES
        elif edit.result is None or edit.result == edit.base:
            continue
        elif edit.base is None and (has_invisible_character(decoded(path)) or has_wide_gap(decoded(path))):
            found[path] = ODD_NAME
        elif (form := form_of(path, edit)) in (Form.BINARY, Form.LARGE):
            moved = {blob.digest for blob in gone} if moved is None else moved
            if edit.base or edit.result.kind is Kind.PROGRAM or edit.result.digest not in moved:
                found[path] = IS_BINARY if form is Form.BINARY else TOO_MANY_LINES
        elif form is Form.TEXT and edit.result.size > room:
            found[path] = NOT_SEARCHED
        elif form is Form.TEXT:
            texts[path], room = edit.result, room - edit.result.size
    return dict(sorted((found | _with_new_faults(texts, edits, gone)).items()))


def warnings_of(edits: Mapping[bytes, Edit]) -> list[str]:
    """Format the result of `unreadable` as a bounded number of warnings that are safe to print."""
    warnings: list[str] = []
    with Report(warnings.append) as report:
        for path, why in unreadable(edits).items():
            report(path, why)
    return warnings


def _with_new_faults(texts: Mapping[bytes, Blob], edits: Mapping[bytes, Edit], gone: list[Blob]) -> dict[bytes, str]:
    """Map each text file that contains a new suspicious line to the reason why the line is suspicious.

    For example, a line is suspicious if it is extremely long or contains invisible characters. A line is not new if
    it was in the file's old version, or in a file that the change deletes.
    """
    found, suspects = dict[bytes, str](), dict[tuple[bytes, bytes], str]()
    for path, blob in texts.items():
        for line in _unusual_lines(blob):
            if why := _fault(line, may_pad=path.endswith(b".md")):  # tables are padded
                if len(suspects) >= _MAX_SUSPECTS:
                    found[path] = why
                    break
                suspects[path, sha256(line).digest()] = why
    for path in {path for path, _ in suspects}:
        for line in _unusual_lines(edits[path].base):
            suspects.pop((path, sha256(line).digest()), None)
    new = {digest for _, digest in suspects}
    for blob in gone if new else ():
        new.difference_update(sha256(line).digest() for line in _unusual_lines(blob))
    return {path: why for (path, digest), why in reversed(suspects.items()) if digest in new} | found


def _fault(line: bytes, *, may_pad: bool) -> str:
    text = decoded(line).removesuffix("\n").removesuffix("\r")
    if len(text) > MAX_LINE:
        return LONG_LINE
    if has_invisible_character(text) and text != "\f":  # a page break
        return INVISIBLE
    if has_wide_gap(text) and not may_pad:
        return WIDE_GAP
    return KEYWORD if _KEYWORD.search(line) else ""


def _unusual_lines(blob: Blob | None) -> Iterator[bytes]:
    """Yield the lines of a file that may hide something from a reviewer.

    The file is scanned in blocks. A block that contains only ordinary text is skipped. For any other block, every
    line is yielded, so the caller must still examine each line.
    """
    for block in _blocks(blob):
        plain = block.replace(b"\r\n", b"\n")
        if (
            plain.translate(None, _PLAIN)
            or b"$Id:" in plain
            or b" " * (MAX_BLANKS // 8) in plain.replace(b"\t", b" ")
            or max(map(len, io.BytesIO(plain)), default=0) > MAX_LINE
        ):
            yield from io.BytesIO(block)


def _blocks(blob: Blob | None) -> Iterator[bytes]:
    """Yield a file in blocks of whole lines. The middle of a very long line is replaced by a hash."""
    rest = b""
    for number, piece in enumerate(blob.pieces() if blob else ()):
        block, end, rest = (rest + (piece if number else piece.removeprefix(BOM_UTF8))).rpartition(b"\n")
        yield block + end
        if len(rest) > _LONG:
            rest = rest[:_LONG] + sha256(rest).hexdigest().encode()
    yield rest


def _attributes(blob: Blob | None) -> bytes:
    """Return a hash of the lines in a `.gitattributes` that can affect a diff or a checkout.

    Lines that use an attribute macro are included, since the macro may have such an effect.
    """
    digest = sha256()
    for block in _blocks(blob):
        for words in map(bytes.split, io.BytesIO(block)):
            if words and not words[0].startswith(b"#") and not all(map(_HARMLESS_ATTRIBUTE.fullmatch, words[1:])):
                digest.update(b" ".join(words) + b"\n")
    return digest.digest()
