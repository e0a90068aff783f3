"""Estimates the most tokens that a request can cost.

Text and the answer have true upper bounds. The bytes of an image say nothing about its tokens, so it gets more than
the vendors charge for the largest one. Documents and the results of a vendor's tools have no useful bound: a whole
context window for each would make all requests go one by one. They get an estimate.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

LONGEST_ANSWER = 128_000  # tokens, for a request that specifies no limit
PROMPT_OVERHEAD = 2_000  # tokens that a server may add to a prompt
IMAGE_TOKENS = 10_000
UNSEEN_TOKENS = 200_000  # for the documents of a request, and for what the vendor's tools find

_LIMITS = ("maxtokens", "maxcompletiontokens", "maxoutputtokens", "npredict")
_MEDIA = ("mediatype", "mimetype", "filedata", "inputaudio", "fileurl", "videourl", "audiourl", "fileuri")
_LINKS = ("url", "imageurl")


class Size(NamedTuple):
    """The size of a request for inference."""

    text_bytes: int = 0
    images: int = 0
    unseen: bool = False  # the prompt has documents, or grows by what the vendor's tools find
    answer: int = LONGEST_ANSWER  # tokens at most

    @property
    def prompt(self) -> int:
        """The tokens to reserve for the prompt. A token has at least one byte."""
        return self.text_bytes + PROMPT_OVERHEAD + self.images * IMAGE_TOKENS + self.unseen * UNSEEN_TOKENS


def size_of(objects: Iterable[Mapping[str, Any]], length: int, answer: int, *, vendor_tools: bool) -> Size:
    """Measure a body of `length` bytes. `objects` has the fields of its JSON objects, by their plain names."""
    images, unseen = 0, vendor_tools
    for fields in objects:
        links = [fields[name] for name in _LINKS if isinstance(fields.get(name), str)]
        kind, data = str(fields.get("mediatype") or fields.get("mimetype")), fields.get("data")
        if pictures := [link for link in links if link.startswith("data:image/")]:
            images, length = images + 1, length - len(pictures[0])
        elif kind.startswith("image/") and isinstance(data, str):
            images, length = images + 1, length - len(data)
        elif links or any(map(fields.get, _MEDIA)):
            unseen = True
    return Size(length, images, unseen, answer)


def longest_answer(path: str, body: Mapping[str, Any], options: Mapping[str, Any]) -> int:
    """Return the answer's token limit. `options` has the fields of `body` and Gemini's options, by plain name.

    A server may ignore a limit whose place or spelling differs from its API, so such a limit only raises the result.
    """
    if path.endswith("Content"):
        heeded = config.get("maxOutputTokens") if isinstance(config := body.get("generationConfig"), dict) else None
    else:
        heeded = body.get("max_tokens" if path.endswith(("/messages", "/completions")) else "max_output_tokens")
    named = [value for name in _LIMITS if type(value := options.get(name)) is int]
    return max([*named, heeded if type(heeded) is int and heeded > 0 else LONGEST_ANSWER])
