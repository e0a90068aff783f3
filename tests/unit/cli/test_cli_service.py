"""The files of `zenmesh service`, its refusals, and what `doctor` says of platforms. tests/interop runs systemd."""

from __future__ import annotations

import os
import plistlib
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from bootstrap.system import versions
from bootstrap.system.launchd_service import LaunchdService
from bootstrap.system.service import ServiceState
from bootstrap.system.service_variables import save_variables, variables_of_service
from bootstrap.system.systemd_service import SystemdService
from frontends.cli.maintenance.doctor_machine import platform_findings
from tests.support.commands import command, machine

ODD = "a 100%h $HOME ${USER} $$ \"q\" 'r' ; é \\"


@pytest.fixture(autouse=True)
def programs(tmp_path, monkeypatch):
    """Put failing fakes of the service managers on PATH. Return a function that replaces one with a script."""
    (directory := tmp_path / "bin").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    for name in ("XDG_CONFIG_HOME", "KUBERNETES_SERVICE_HOST", "DBUS_SESSION_BUS_ADDRESS"):
        monkeypatch.delenv(name, raising=False)

    def write(name, script):
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)

    for name in ("systemctl", "journalctl", "launchctl", "wslinfo"):
        write(name, "exit 1")
    return write


@pytest.mark.matrix
@pytest.mark.systemd
@pytest.mark.parametrize("name", [".zenmesh", ODD])
def test_systemd_accepts_the_unit(tmp_path, name):
    service = SystemdService(tmp_path / name)
    service.write()
    checked = subprocess.run(["systemd-analyze", "--user", "verify", service.file], capture_output=True, text=True)
    assert (checked.returncode, [line for line in checked.stderr.splitlines() if "zenmesh" in line]) == (0, [])


@pytest.mark.parametrize("kind", [SystemdService, LaunchdService])
def test_an_upgrade_finds_the_services_of_its_own_installation(tmp_path, monkeypatch, kind):
    homes = [tmp_path / ".zenmesh", tmp_path / ODD, tmp_path / "other" / ODD]
    for home in homes:
        kind(home).write()
    with monkeypatch.context() as other:
        other.setattr(sys, "executable", "/opt/checkout/bin/python")
        kind(tmp_path / "of a checkout").write()
    (kind.directory() / "zenmesh-by-hand.service").write_text("[Service]\nExecStart=/bin/true\n")
    assert sorted(service.home for service in kind.installed(versions.environments())) == sorted(homes)
    assert kind(homes[0]).name == "zenmesh"


def test_users_own_unit_is_not_replaced_or_removed(tmp_path):
    (file := SystemdService(tmp_path / ".zenmesh").file).parent.mkdir(parents=True)
    file.write_text("[Service]\n")
    ran = command("service", "uninstall", "--home", str(tmp_path / ".zenmesh"))
    assert (ran.code, "not written by zenmesh" in ran.err, file.read_text()) == (2, True, "[Service]\n")


def test_a_path_cannot_add_lines_to_the_unit(tmp_path):
    assert "printable" in command("service", "status", "--home", str(tmp_path / "a\nExecStartPre=false")).error(2)


def test_up_creates_nothing_without_systemd(tmp_path):
    ran = command("up", "--service", "--home", str(tmp_path / "node"))
    assert (ran.code, "systemd is not running" in ran.err, (tmp_path / "node").exists()) == (2, True, False)


def test_systemd_is_found_though_the_shell_names_another_directory(tmp_path, monkeypatch, programs):
    monkeypatch.setattr("bootstrap.system.systemd_service._RUNTIME", tmp_path)
    (tmp_path / f"{os.geteuid()}/systemd/private").mkdir(parents=True)
    programs("systemctl", 'test -e "$XDG_RUNTIME_DIR/systemd/private"')
    SystemdService(tmp_path / ".zenmesh").check_manager()


def test_a_home_without_a_service_says_so(tmp_path):
    alpha = machine(tmp_path, "alpha")
    assert alpha.json("service", "status")["state"] == "not installed"
    assert alpha.json("service", "uninstall")["removed"] is False
    assert "no service is installed" in alpha("service", "logs").err


def test_log_cannot_control_the_terminal(tmp_path, programs):
    programs("journalctl", r"printf 'a\033[2Jb\n'")
    alpha = machine(tmp_path, "alpha")
    assert alpha("service", "logs").out == alpha("service", "logs", "--follow").out == "a?[2Jb\n"


def test_the_service_gets_the_variables_of_pools_and_no_others(tmp_path, monkeypatch):
    home = machine(tmp_path, "alpha").home
    with home.config_file.open("a") as file:
        file.write('\n[[agents]]\ntype = "word"\ncommand = ["true"]\nenvironment = ["WORD"]\n')
    monkeypatch.setenv("WORD", ODD)
    monkeypatch.setenv("UNRELATED", "secret")
    save_variables(home.path, home.config())
    with (saved := home.path / "service.env").open("a") as file:
        file.write("BY_HAND=1\n")
    monkeypatch.delenv("WORD")
    save_variables(home.path, home.config())
    start = SystemdService(home.path).command[:4]
    shown = subprocess.check_output([*start, "env"], env={}, text=True).splitlines()
    assert {f"WORD={ODD}", "BY_HAND=1"} <= set(shown)
    assert ("secret" in saved.read_text(), saved.stat().st_mode & 0o077) == (False, 0)
    assert command("home", "export", str(tmp_path / "a.tar"), "--home", str(home.path)).code == 0
    with tarfile.open(tmp_path / "a.tar") as archive:
        assert [name for name in archive.getnames() if "service.env" in name] == []


def test_launchd_gets_its_file_and_commands(tmp_path, programs):
    script = """case $1 in
        bootstrap) cp "$3" ~/loaded;; bootout) rm ~/loaded;; print) test -e ~/loaded && printf '\\tpid = 7\\n';;
    esac"""
    programs("launchctl", script)
    service = LaunchdService(tmp_path / "<a & b>")
    service.write()
    service.start()
    job = plistlib.loads((tmp_path / "loaded").read_bytes())
    assert (job["ProgramArguments"][-1], service.state()) == (str(service.home), ServiceState("running", 7))
    service.remove()
    assert (service.state().state, service.file.exists()) == ("stopped", False)


@pytest.mark.long
def test_invalid_setting_exits_with_the_code_that_launchd_does_not_restart(tmp_path):
    home = machine(tmp_path, "alpha").home
    home.config_file.write_text("no_such_setting = 1\n" + home.config_file.read_text())
    ran = subprocess.run(LaunchdService(home.path).command, capture_output=True, text=True)
    assert (ran.returncode, "no_such_setting" in ran.stderr) == (0, True)


def test_doctor_names_the_permission_of_macos_for_the_local_network(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    (finding,) = platform_findings(tmp_path, tmp_path)
    assert ("no route to host" in finding.found, "Local Network" in finding.advice) == (True, True)


WSL2 = {"proc/sys/kernel/osrelease": "6.6.87.2-microsoft-standard-WSL2"}
WITH_SYSTEMD = {"run/systemd/system/a": "", "run/systemd/container": "wsl\n"}
DISK = "/dev/sda / ext4 rw 0 0\n"


@pytest.mark.parametrize(
    ("files", "said"),
    [
        ({"proc/sys/kernel/osrelease": "6.1.0-18-amd64", "proc/1/cgroup": "0::/init.scope"}, []),
        ({"proc/sys/kernel/osrelease": "4.4.0-19041-Microsoft"}, ["WSL 1"]),
        (WSL2, ["WSL 2", "NAT", "without systemd"]),
        (WSL2 | WITH_SYSTEMD | {"proc/mounts": DISK + r"C: /my\040disk 9p rw 0 0"}, ["WSL 2", "NAT", "drive"]),
        (WSL2 | {".dockerenv": "", "proc/mounts": DISK}, ["a container", "will be lost", "only trusted"]),
        (
            {"run/.containerenv": "", "proc/mounts": DISK + r"v /my\040disk xfs rw 0 0"},
            ["a container", "only trusted"],
        ),
    ],
)
def test_doctor_reports_platform_specific_findings(tmp_path, programs, files, said):
    programs("bwrap", "echo No permissions to create a namespace >&2; exit 1")
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    findings = list(platform_findings(Path("/my disk/node"), tmp_path))
    assert [words for words, finding in zip(said, findings, strict=True) if words not in finding.found] == []


def test_a_service_gets_the_package_settings_of_the_shell_with_absolute_paths(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.chdir(tmp_path)
    Path("company.pem").touch()
    monkeypatch.setenv("NODE_EXTRA_CA_CERTS", "company.pem")
    monkeypatch.setenv("npm_config_registry", "https://npm.test/")
    save_variables(home.path, home.config())
    monkeypatch.delenv("npm_config_registry")
    monkeypatch.setenv("https_proxy", "proxy.test:3128")
    variables = variables_of_service(home.path)
    assert variables["NODE_EXTRA_CA_CERTS"] == str(Path.cwd() / "company.pem")
    assert (variables["npm_config_registry"], variables.get("https_proxy")) == ("https://npm.test/", None)
