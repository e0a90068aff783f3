"""Files and input as people save and pipe them: with byte-order marks, and with the line ends of Windows."""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable
from pathlib import Path

import pytest

from bootstrap.client.verify import verify
from bootstrap.home.config import load_config
from bootstrap.home.home import Home, read_genesis
from bootstrap.home.secret_file import read_secret
from chaos.scenarios.named import named
from chaos.scenarios.scenario import dump
from frontends.cli.asking import typed_text
from lending.gateway.control import key_problem
from lending.protocol.effects.agent_io import Pool
from tests.support.commands import command, machine
from tests.support.outcomes import raises
from tests.unit.cli.test_cli_verify import Files, files  # noqa: F401  the fixture is used by its name
from wire.errors import ConfigError, UsageError, ZenmeshError
from wire.text import saved_text
from zenmesh.coding.images.devcontainer import image_in
from zenmesh.files.git.rules import validate_ignore_file
from zenmesh.plans.plan_file import PlanFile

Save = Callable[[str], bytes]

SAVED: dict[str, Save] = {
    "as it was": str.encode,
    "with a mark": lambda text: codecs.BOM_UTF8 + text.encode(),
    "Windows lines": lambda text: text.replace("\n", "\r\n").encode(),
}
UTF16: dict[str, Save] = {
    "Notepad's Unicode": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-16 without a mark": lambda text: text.encode("utf-16-le"),
    "big-endian without a mark": lambda text: text.encode("utf-16-be"),
}
saved = pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)
in_utf16 = pytest.mark.parametrize("save", UTF16.values(), ids=UTF16)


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


@in_utf16
@pytest.mark.parametrize("read", [Home.config, Home.given_settings, lambda home: Home.open(home.path)])
def test_a_configuration_in_utf16_is_converted(tmp_path: Path, save: Save, read: Callable[[Home], object]) -> None:
    home, target = machine(tmp_path, "alpha").home, tmp_path / "managed.toml"
    text = '# Zürich\nswarm = "alpha"\nproject = "demo"\n'
    target.write_bytes(save(text))
    target.chmod(0o640)
    home.config_file.unlink()
    home.config_file.symlink_to(target)
    with raises(ConfigError, "config.toml", "line 1 is not UTF-8 text: save it with UTF-8"):
        load_config(home.config_file)
    read(home)
    assert (target.read_text("utf-8"), target.stat().st_mode & 0o777) == (text, 0o640)


@in_utf16
def test_other_files_in_utf16_are_reported_with_their_name_and_the_remedy(tmp_path: Path, save: Save) -> None:
    (file := tmp_path / "mine").write_bytes(save("{}\n"))
    for read in (
        read_secret,
        read_genesis,
        PlanFile,
        lambda path: image_in(path.read_bytes(), path),
        lambda path: validate_ignore_file(path.read_bytes(), str(path)),
    ):
        with raises(ZenmeshError, str(file), "save it with UTF-8"):
            read(file)
    assert "save it with UTF-8" in key_problem(Pool(type="test", command=("true",), key_file=str(file)))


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
    with raises(UsageError, "standard input", "not UTF-8 text"):
        typed_text("-")
    file = tmp_path / "mine.json"
    file.write_bytes(b"\xff\xff\xff")
    assert "is not UTF-8 text" in command("chaos", "replay", str(file)).error(2)
