"""Files and input as people save and pipe them: with byte-order marks, in UTF-16, with the line ends of Windows."""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable
from pathlib import Path

import pytest

from bootstrap.client.verify import verify
from bootstrap.home.home import read_genesis
from chaos.scenarios.named import named
from chaos.scenarios.scenario import dump
from frontends.cli.asking import typed_text
from tests.support.commands import command, machine
from tests.support.outcomes import raises
from tests.unit.cli.test_cli_verify import Files, files  # noqa: F401  the fixture is used by its name
from wire.errors import UsageError
from wire.text import saved_text

Save = Callable[[str], bytes]

SAVED: dict[str, Save] = {
    "as it was": str.encode,
    "with a mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "Windows lines": lambda text: text.replace("\n", "\r\n").encode(),
    "Notepad's Unicode": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "big-endian without a mark": lambda text: text.encode("utf-16-be"),
}
saved = pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)


def save_again(path: Path, save: Save) -> None:
    path.write_bytes(save(path.read_text("utf-8")))


@saved
def test_every_encoding_decodes_to_the_same_text(save: Save) -> None:
    assert saved_text(save('{"name": "bü😀"}\n')) == '{"name": "bü😀"}\n'


@saved
def test_a_configuration_is_read(tmp_path: Path, save: Save) -> None:
    home = machine(tmp_path, "alpha").home
    before = home.config()
    save_again(home.config_file, save)
    assert home.config() == before


@pytest.mark.matrix
@saved
def test_decision_and_genesis_verify(files: Files, tmp_path: Path, save: Save) -> None:  # noqa: F811
    genesis = tmp_path / "genesis"
    genesis.write_bytes(files.genesis.read_bytes())
    save_again(genesis, save)
    assert read_genesis(genesis) == read_genesis(files.genesis)
    assert verify(save(files.decision.read_text("utf-8")), read_genesis(genesis)).signers


@pytest.mark.matrix
@saved
def test_a_scenario_is_replayed(tmp_path: Path, save: Save) -> None:
    file = tmp_path / "mine.json"
    file.write_bytes(dump(named("happy-path", swarms=2, faults_s=1, seed=1)))
    save_again(file, save)
    assert command("chaos", "replay", str(file)).code == 0


@saved
def test_standard_input_is_read(monkeypatch: pytest.MonkeyPatch, save: Save) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(save('{"a": "ü"}'))))
    assert typed_text("-") == '{"a": "ü"}'
    assert typed_text("[1]") == "[1]"


@pytest.mark.parametrize(
    ("piped", "says"), [(b"", "standard input is empty"), (b"hello", "standard input is not valid JSON")]
)
def test_errors_about_piped_input_name_standard_input(
    piped: bytes, says: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pipe is empty if the program before it failed. Advice on shell quoting would not help."""
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(piped)))
    ran = command("memory", "put", "key", "-")
    assert (ran.code, says in ran.err, "twice" in ran.err) == (2, True, False)


def test_binary_input_is_rejected(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xff\xff\xff")))
    with raises(UsageError, "standard input", "not valid text"):
        typed_text("-")
    file = tmp_path / "mine.json"
    file.write_bytes(b"\xff\xff\xff")
    assert "is not text" in command("chaos", "replay", str(file)).error(2)
