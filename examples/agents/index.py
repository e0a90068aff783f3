"""An agent that indexes a directory of text files, recording the positions of each word.

It requires mode = "lines", and only the standard library. For example:

    zenmesh task submit --type indexer --input '{"lang": "de"}' --dir corpus/ --out index/ --wait

It returns `index.jsonl`, which has one line per word in sorted order, with the word's offsets in each file. The
output is the same on every machine. `lang` (de or en) omits that language's stop words.

The result for each file is cached in the task's state directory, so the agent resumes after a move or a retry.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import unicodedata
from collections.abc import Iterator
from pathlib import Path

from zenmesh.agent import Failed, Task, agent

WORD = re.compile(r"[^\W\d_]+(?:['’][^\W\d_]+)*")
COMMON = {
    "": "",
    "de": "aber als am an auch auf aus bei das dem den der des die ein eine es für hat im in ist mit nicht sich sie "
    "sind und von war wie zu zum zur",
    "en": "a an and are as at be but by for from had he her his in is it not of on or she that the they this to was "
    "with",
}

Places = dict[str, list[int]]  # each word's offsets in one file


@agent(version="2")
def indexer(task: Task) -> dict[str, object]:
    """Index the task's directory into its `out`, and return a summary."""
    corpus, out = task.dir, task.out
    asked = task.input or {}
    if not isinstance(asked, dict):
        raise Failed('the input must be an object, such as {"lang": "de"}')
    lang = asked.get("lang", "")
    if lang not in COMMON:
        raise Failed(f"unknown language {lang!r}: use de or en, or omit lang")
    common = COMMON[lang].split()
    kept = task.state / "kept"
    kept.mkdir(exist_ok=True)
    names = sorted(path.relative_to(corpus).as_posix() for path in corpus.rglob("*") if path.is_file())
    index: dict[str, dict[str, list[int]]] = {}
    words = 0
    for done, name in enumerate(names):
        task.progress(done / len(names), name)
        for word, places in places_of(corpus / name, kept).items():
            words += len(places)
            if word not in common:
                index.setdefault(word, {})[name] = places
    digest = write(index, out / "index.jsonl")
    shutil.rmtree(kept)
    often = sorted(index, key=lambda word: (-sum(map(len, index[word].values())), word))
    return {"texts": len(names), "words": words, "different": len(index), "often": often[:10], "sha256": digest}


def places_of(text: Path, kept: Path) -> Places:
    """Return the positions of each word in `text`, from an earlier process's saved result if there is one."""
    data = text.read_bytes()
    file = kept / hashlib.sha256(data).hexdigest()
    if file.exists():
        found: Places = json.loads(file.read_text())
        return found
    places: Places = {}
    for number, word in enumerate(words_of(data)):
        places.setdefault(word, []).append(number)
    half = file.with_suffix(".half")
    half.write_text(json.dumps(places))
    half.replace(file)  # atomic
    return places


def words_of(data: bytes) -> Iterator[str]:
    """Yield the words of a text, normalized and in lower case. Yield nothing for a binary file."""
    if b"\0" not in data:
        text = unicodedata.normalize("NFC", data.decode(errors="ignore"))
        for match in WORD.finditer(text):
            yield match.group().casefold().replace("’", "'")


def write(index: dict[str, dict[str, list[int]]], file: Path) -> str:
    """Write the index, and return its SHA-256."""
    digest = hashlib.sha256()
    with file.open("wb") as out:
        for word in sorted(index):
            line = json.dumps({"word": word, "in": index[word]}, ensure_ascii=False).encode() + b"\n"
            digest.update(line)
            out.write(line)
    return digest.hexdigest()


if __name__ == "__main__":
    indexer.run()
