"""The agents in `examples/agents` work when they are started as in their `config.toml`."""

from __future__ import annotations

import json
import os
import random
import shutil
import sys
import tomllib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import psutil
import pytest

from bootstrap.daemon.pools import pools_of
from bootstrap.home.config import check_config
from bootstrap.home.home import Home
from lending.protocol.effects.agent_io import AgentReady, RunProgress
from lending.sandbox.sandbox import Sandbox
from tests.support.agents import AgentDriver, working
from zenmesh.files import snapshot, unpack

pytestmark = pytest.mark.processes

EXAMPLES = Path(__file__).parents[2] / "examples" / "agents"


@asynccontextmanager
async def examples(tmp_path: Path, *types: str) -> AsyncIterator[AgentDriver]:
    """The example agents of these types, in a home that has their programs."""
    home = Home(tmp_path)
    shutil.copytree(EXAMPLES, home.agents, dirs_exist_ok=True)
    values = tomllib.loads("".join((EXAMPLES / name).read_text() for name in ("config.toml", "ask.toml")))
    pools = pools_of(home, check_config({"swarm": "alpha", "project": "demo", **values}), Sandbox())
    async with working(tmp_path, *(pool for pool in pools if pool.type in types)) as driver:
        yield driver


def texts(directory: Path, seed: int = 7) -> Path:
    """Create a corpus of random texts and one binary file in `directory`."""
    rng = random.Random(seed)
    words = ["der", "Apfel", "Straße", "STRASSE", "Baum", "don’t", "42", "o", "neunzig"]
    directory.mkdir()
    for number in range(20):
        (directory / f"{number}.txt").write_text(" ".join(rng.choices(words, k=200)))
    (directory / "picture").write_bytes(b"\0apfel")
    return directory


async def index(
    driver: AgentDriver, corpus: Path, out: Path, **fields: Any
) -> tuple[Any, dict[str, dict[str, list[int]]]]:
    """Run the indexer agent on `corpus`. Return its result and the index that it wrote."""
    root = snapshot(corpus, driver.chunks, print)
    ended = await driver.work("indexer-1", {"lang": "de"}, files=root, want_files=True, **fields)
    assert ended.files is not None, ended
    assert ended.value is not None
    unpack(ended.files, driver.chunks, out)
    rows = [json.loads(line) for line in (out / "index.jsonl").read_text().splitlines()]
    return json.loads(ended.value), {row["word"]: row["in"] for row in rows}


async def test_the_indexer_finds_every_word(tmp_path: Path) -> None:
    corpus = texts(tmp_path / "corpus")
    async with examples(tmp_path, "indexer") as driver:
        result, found = await index(driver, corpus, tmp_path / "first")
        assert await index(driver, corpus, tmp_path / "second") == (result, found)
    same = [(tmp_path / copy / "index.jsonl").read_bytes() for copy in ("first", "second")]
    assert same[0] == same[1]
    assert (result["texts"], list(found)) == (21, ["apfel", "baum", "don't", "neunzig", "o", "strasse"])
    for file in corpus.glob("*.txt"):
        said = [word for word in file.read_text().casefold().split() if word != "42"]
        places = [at for at, word in enumerate(said) if word == "strasse"]
        assert found["strasse"].get(file.name, []) == places


async def test_indexer_resumes_after_a_retry(tmp_path: Path) -> None:
    corpus = texts(tmp_path / "corpus")
    kept = tmp_path / "agents" / "indexer-1" / "state" / "kept"
    read, stuck = (kept / sha256((corpus / name).read_bytes()).hexdigest() for name in ("0.txt", "1.txt"))
    async with examples(tmp_path, "indexer") as driver:
        await driver.heard(AgentReady, agent="indexer-1")
        kept.mkdir()
        os.mkfifo(stuck)  # the agent blocks on this FIFO at the second text
        run = driver.begin("indexer-1", {"lang": "de"}, key="k", files=snapshot(corpus, driver.chunks, print))
        await driver.heard(RunProgress, note="1.txt")
        assert "apfel" in json.loads(read.read_text())
        # no text has this word, so an agent that reads the text again does not find it
        read.write_text('{"planted": [0]}')
        work = str(kept.parents[1] / "work")
        [agent] = (one for one in psutil.Process().children(recursive=True) if one.as_dict(["cwd"])["cwd"] == work)
        agent.kill()
        stuck.unlink()
        assert (await driver.ended(run)).lost
        _, found = await index(driver, corpus, tmp_path / "index", key="k")
    assert found["planted"] == {"0.txt": [0]}
    assert "0.txt" not in found["apfel"]
    assert not list((tmp_path / "agents").rglob("kept"))


async def test_indexer_resumes_after_a_move(tmp_path: Path) -> None:
    corpus = texts(tmp_path / "corpus")
    kept = tmp_path / "left" / "state" / "kept"
    kept.mkdir(parents=True)
    read = kept / sha256((corpus / "0.txt").read_bytes()).hexdigest()
    # no text has this word, so an agent that reads the text again does not find it
    read.write_text('{"planted": [0]}')
    async with examples(tmp_path, "indexer") as driver:
        shutil.copytree(corpus, tmp_path / "left" / "task")
        _, found = await index(
            driver, corpus, tmp_path / "index", checkpoint=snapshot(tmp_path / "left", driver.chunks, print)
        )
    assert found["planted"] == {"0.txt": [0]}
    assert "0.txt" not in found["apfel"]


async def test_agent_without_the_helper_library_counts_words(tmp_path: Path) -> None:
    async with examples(tmp_path, "words") as driver:
        assert await driver.result("words-1", "four words to count") == 4
        assert (await driver.work("words-1", 4)).error == "the input must be text: use --text"


async def test_indexer_rejects_invalid_input(tmp_path: Path) -> None:
    async with examples(tmp_path, "indexer") as driver:
        ended = await driver.work("indexer-1", {"lang": "xx"})
        assert ended.error == "unknown language 'xx': use de or en, or omit lang"
        ended = await driver.work("indexer-1", "de")  # such an input once crashed the agent at every attempt
        assert (ended.error, ended.lost) == ('the input must be an object, such as {"lang": "de"}', False)


async def test_duplicates_are_found(tmp_path: Path) -> None:
    photos = tmp_path / "photos"
    (photos / "old").mkdir(parents=True)
    for name, content in {"a": "1", "old/a b": "1", "b": "2", "c": "3", "old/c": "3"}.items():
        (photos / name).write_text(content)
    async with examples(tmp_path, "duplicates") as driver:
        found = await driver.result("duplicates-1", files=snapshot(photos, driver.chunks, print))
    groups = [sorted(group.splitlines()) for group in found.split("\n\n")]
    assert sorted(groups) == [["./a", "./old/a b"], ["./c", "./old/c"]]


@pytest.mark.parametrize("passes", [True, False])
async def test_a_test_suite_is_run(tmp_path: Path, passes: bool) -> None:
    suite = tmp_path / "suite"
    suite.mkdir()
    body = f"import unittest\nclass T(unittest.TestCase):\n    def test_it(self): self.assertTrue({passes})\n"
    (suite / "test_it.py").write_text(body)
    async with examples(tmp_path, "tests") as driver:
        ended = await driver.work("tests-1", files=snapshot(suite, driver.chunks, print), want_files=True)
        assert ended.value is not None, ended
        assert ended.files is not None
        unpack(ended.files, driver.chunks, tmp_path / "report")
        result = json.loads(ended.value)
        assert "the input must be an object" in (await driver.work("tests-1", "make check")).error
        assert (await driver.work("tests-1")).error.endswith("""--input '{"command": ["make", "check"]}'""")
    assert result["passed"] is passes
    assert (tmp_path / "report" / "test-output.txt").read_text() == result["end"]
    assert "Ran 1 test" in result["end"]


@pytest.mark.transformers
async def test_a_language_model_answers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    async with examples(tmp_path, "ask") as driver:
        question = "What is the capital of France? Answer with one word."
        answer = json.loads((await driver.work("ask-1", question)).value or b"")
        assert "Paris" in answer
        assert json.loads((await driver.work("ask-1", question)).value or b"") == answer
        assert (await driver.work("ask-1", 7)).error == "the input must be a question: use --text"
