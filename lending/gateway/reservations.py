"""Estimates the maximum number of tokens that a request can cost.

Text in the prompt and in the response has an exact upper bound. Other content has to be estimated:

- An image's size in bytes does not predict its token count, so every image is assumed to use more tokens than any
  vendor charges for its largest image.
- Documents and the results of vendor-side tools could fill the whole context window. Reserving that much would force
  requests to run one at a time, so a fixed estimate is used.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

LONGEST_ANSWER = 128_000  # tokens, for a request that specifies no limit
PROMPT_OVERHEAD = 2_000  # tokens that a server may add to a prompt
IMAGE_TOKENS = 10_000
UNSEEN_TOKENS = 200_000  # the estimate for a request's documents and for the results of vendor-side tools
UNSEEN_AUDIO_S = 3600  # the estimate for linked audio, and the least that is reserved for any audio
AUDIO_BYTES_PER_S = 1000  # in base64, at 6 kbit/s, the lowest bit rate of Opus

_LIMITS = ("maxtokens", "maxcompletiontokens", "maxoutputtokens", "npredict")
_MEDIA = ("mediatype", "mimetype", "filedata", "inputaudio", "fileurl", "videourl", "audiourl", "fileuri")
_LINKS = ("url", "imageurl")


class Size(NamedTuple):
    """The size of a model request, used to estimate its maximum cost."""

    text_bytes: int = 0
    images: int = 0
    unseen: bool = False  # the prompt contains documents, or vendor-side tools may add to it
    answer: int = LONGEST_ANSWER  # the maximum number of output tokens
    audio_s: int = 0  # a high estimate of the duration of the prompt's audio
    audio_bytes: int = 0  # the part of `text_bytes` that is encoded audio
    has_video: bool = False
    has_pages: bool = False  # the prompt has documents or linked images, which may be billed as any number of images

    @property
    def prompt(self) -> int:
        """The number of tokens to reserve for the prompt. This assumes the worst case of one token per byte."""
        return self.text_bytes + PROMPT_OVERHEAD + self.images * IMAGE_TOKENS + self.unseen * UNSEEN_TOKENS


def size_of(objects: Iterable[Mapping[str, Any]], length: int, answer: int, *, vendor_tools: bool) -> Size:
    """Measure a request body of `length` bytes. `objects` are its JSON objects, with normalized field names."""
    images, unseen, audio_s, audio_bytes = 0, vendor_tools, 0, 0
    has_video = has_pages = False
    for fields in objects:
        links = [fields[name] for name in _LINKS if isinstance(fields.get(name), str)]
        kind, data = str(fields.get("mediatype") or fields.get("mimetype")), fields.get("data")
        if pictures := [link for link in links if link.startswith("data:image/")]:
            images, length = images + 1, length - len(pictures[0])
        elif kind.startswith("image/") and isinstance(data, str):
            images, length = images + 1, length - len(data)
        elif links or any(map(fields.get, _MEDIA)):
            unseen = True
            if "://" in (audio := _audio_in(fields, kind)):
                audio_s += UNSEEN_AUDIO_S
            else:
                audio_bytes += len(audio)
            inline = (kind, *(str(one)[:11].removeprefix("data:") for one in (*links, fields.get("filedata"))))
            has_video |= bool(fields.get("videourl")) or any(one.startswith("video/") for one in inline)
            has_pages |= not (audio or any(one.startswith(("audio/", "video/")) for one in inline))
    audio_s += math.ceil(audio_bytes / AUDIO_BYTES_PER_S)
    return Size(length, images, unseen, answer, audio_s, audio_bytes, has_video, has_pages)


def _audio_in(fields: Mapping[str, Any], kind: str) -> str:
    """Return the data or the URL of an object's audio, or "". A video counts, because it may have a soundtrack."""
    audio = fields.get("inputaudio") or fields.get("audiourl") or fields.get("videourl")
    if isinstance(audio, dict):
        audio = audio.get("data") or audio.get("url")
    elif kind.startswith(("audio/", "video/")):
        audio = fields.get("data") or fields.get("fileuri")
    elif str(file := fields.get("filedata")).startswith(("data:audio/", "data:video/")):
        audio = file
    return audio if isinstance(audio, str) else ""


def longest_answer(path: str, body: Mapping[str, Any], options: Mapping[str, Any], *, at_vendor: bool = False) -> int:
    """Return the maximum number of output tokens that a request can produce.

    `options` contains the fields of `body` and Gemini's generation options, by normalized name.

    Each API has its own field for the token limit. If a request also sets another API's field, the server might honor
    either one, so the highest limit is returned. If the API's own field is missing, its value is taken to be
    `LONGEST_ANSWER`. Set `at_vendor` for the vendor's own server: OpenAI honors `max_completion_tokens`, but some
    compatible servers ignore it.
    """
    if path.endswith("Content"):
        heeded = config.get("maxOutputTokens") if isinstance(config := body.get("generationConfig"), dict) else None
    elif at_vendor and path.endswith("/completions"):
        heeded = body.get("max_completion_tokens") or body.get("max_tokens")
    else:
        heeded = body.get("max_tokens" if path.endswith(("/messages", "/completions")) else "max_output_tokens")
    named = [value for name in _LIMITS if type(value := options.get(name)) is int]
    return max([*named, heeded if type(heeded) is int and heeded > 0 else LONGEST_ANSWER])
