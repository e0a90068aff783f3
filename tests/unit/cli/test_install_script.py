"""`install.sh` and `lend --install` where something is missing or fails. tests/interop runs them in full."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from bootstrap.system.agents import install_agent, installed_command
from tests.support.commands import command, machine
from wire.errors import ZenmeshError
from zenmesh.coding.presets import PRESETS

ROOT = Path(__file__).parents[3]
BASICS = ("sh", "cat", "chmod", "cmp", "cp", "dirname", "grep", "id", "mkdir", "mktemp", "mv", "rm", "sed", "uname")
BASICS += ("date", "ln", "rmdir")
UV = """case "$2 $3" in
    "install --help") echo --constraints;;
    "dir --bin") echo "$HOME/tools";;
    "dir "*) echo "$HOME/environments";;
    "install "*) mkdir -p ~/tools "${d:=${UV_TOOL_DIR:-$HOME/environments}/zenmesh/bin}"; cd "$d"
        printf '#!/bin/sh\\necho zenmesh 0\\n' > zenmesh; chmod +x zenmesh;;
    *) exit 1;;
esac"""


@pytest.fixture
def programs(tmp_path, monkeypatch):
    """Leave only basic tools on PATH, so nothing can be downloaded. Return a function that adds a program."""
    (directory := tmp_path / "bin").mkdir()
    for name in BASICS:
        (directory / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PATH", str(directory))
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("XDG_DATA_HOME", "SUDO_USER"):
        monkeypatch.delenv(name, raising=False)

    def write(name, script):
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)

    return write


def install(*words, script=ROOT / "install.sh"):
    return subprocess.run(["sh", script, *words], capture_output=True, text=True)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("release", "told"),
    [
        ("ID=linuxmint\nID_LIKE='ubuntu debian'", "sudo apt install"),
        ("ID=rocky\nID_LIKE='rhel centos fedora'", "sudo dnf install"),
        ("ID=arch", "sudo pacman -S"),
        ("ID=opensuse-tumbleweed", "sudo zypper install"),
        ("ID=unheard-of", "install"),
    ],
)
def test_script_names_missing_tools_with_the_distributions_install_command(tmp_path, programs, release, told):
    programs("uv", UV)
    (tmp_path / "os-release").write_text(release)
    (tmp_path / "install.sh").write_text((ROOT / "install.sh").read_text().replace("/etc/", f"{tmp_path}/"))
    for name in ("bootstrap", "packaging", "pyproject.toml", "requirements-dev.lock"):
        (tmp_path / name).symlink_to(ROOT / name)
    ran = install(script=tmp_path / "install.sh")
    assert (ran.returncode, ran.stderr) == (0, "")
    assert [name for name in ("git", "bubblewrap") if f": {told} {name}" not in ran.stdout] == []
    assert ("Node.js" in ran.stdout, " demo\n" in ran.stdout) == (False, True)
    assert f'export PATH="{tmp_path}/tools:$PATH"' in ran.stdout


def test_a_failure_names_the_compiler_that_this_machine_needs(tmp_path, programs):
    programs("uv", UV.replace('"install "*)', '"install "*) exit 1;'))
    (tmp_path / "bin" / "uname").unlink()
    programs("uname", "echo Darwin x86_64")
    ran = install()
    assert (ran.returncode, "brew install rust" in ran.stderr) == (1, True)


def test_a_failed_upgrade_leaves_the_installed_version_and_nothing_else(tmp_path, programs):
    programs("uv", UV)
    install()
    before = list(tmp_path.glob(".local/share/zenmesh/versions/*"))
    programs("uv", UV.replace("echo zenmesh 0", "exit 1"))
    assert "failed to run" in install().stderr
    assert list(tmp_path.glob(".local/share/zenmesh/versions/*")) == before
    assert (tmp_path / "tools/zenmesh").resolve().is_relative_to(before[0])


def test_script_uses_uvs_installer_if_pip_is_missing(tmp_path, programs):
    ran = install()
    assert (ran.returncode, "pip, curl or wget" in ran.stderr) == (1, True)
    programs("packed-uv", UV)
    (tmp_path / "installer").write_text('d=$UV_UNMANAGED_INSTALL; mkdir -p "$d"; cp ~/bin/packed-uv "$d/uv"')
    programs("curl", 'while [ "$1" != --output ]; do shift; done; cp ~/installer "$2"')
    assert "Installed zenmesh 0" in install().stdout
    assert {path.name for path in (tmp_path / ".local/share/zenmesh").iterdir()} == {"uv", "current", "versions"}


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [([], 2, "specify a git URL"), (["--upgrade"], 2, "unknown option"), (["file:///a"], 1, "requires git")],
)
def test_script_refuses_unsupported_requests(tmp_path, programs, words, code, said):
    ran = install(*words, script=shutil.copy(ROOT / "install.sh", tmp_path))
    assert (ran.returncode, said in ran.stderr) == (code, True)


def test_script_keeps_a_command_that_the_user_has_linked(tmp_path, programs):
    programs("uv", UV)
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools" / "zenmesh").symlink_to("checkout")
    ran = install()
    assert (ran.returncode, "belongs to another installation" in ran.stderr) == (1, True)


@pytest.mark.matrix
@pytest.mark.parametrize("kept", [["work/keys"], ["keys", "agents"], []])
def test_a_removal_keeps_homes_in_its_own_directory(tmp_path, programs, kept):
    programs("uv", UV)
    (python := tmp_path / "environments/zenmesh/bin/python").parent.mkdir(parents=True)
    assert "Python is missing" in install("--uninstall").stderr
    python.symlink_to("/bin/true")
    data = tmp_path / ".local/share/zenmesh"
    for name in {"uv", "source", "node-26", "agents", *kept}:
        (data / name).mkdir(parents=True)
    assert install("--uninstall").returncode == 0
    assert {path.name for path in data.glob("*")} == {Path(name).parts[0] for name in kept}
    assert data.exists() == bool(kept)


def test_an_agent_counts_as_installed_only_when_npm_has_finished(tmp_path, programs):
    preset, told = PRESETS["gemini"], []
    write = "mkdir -p node_modules/.bin node_modules/@google/gemini-cli; cp ~/agent node_modules/.bin/gemini"
    (tmp_path / "agent").write_text("#!/usr/bin/env -S node --no-warnings\n")
    programs("node", "echo v24.1.0")
    programs("npm", f"{write}; echo npm error network; exit 1")
    with pytest.raises(ZenmeshError, match="npm error network"):
        install_agent(preset, told.append)
    assert installed_command(preset) is None

    programs("npm", write)
    install_agent(preset, told.append)
    install_agent(preset, told.append)
    node, flag, _, option = installed_command(preset)
    assert (node, flag, option, len(told)) == (str(tmp_path / "bin/node"), "--no-warnings", "--acp", 2)


def test_install_needs_a_preset(tmp_path, programs):
    ran = machine(tmp_path, "alpha")("lend", "coder", "--install", "--preset", "../x")
    assert (ran.code, "--install requires --preset" in ran.err) == (2, True)


@pytest.mark.history
def test_the_version_of_a_checkout_names_its_commit():
    head = subprocess.check_output(["git", "-C", ROOT, "rev-parse", "--short=12", "HEAD"], text=True).strip()
    assert command("version", "--json").json["commit"].removesuffix("-dirty") == head
