"""The PATH, the accounts and the remedies of the sandbox on machines that are unlike this one."""

from __future__ import annotations

import os
import platform
import pwd

import pytest

from lending.sandbox.accounts import account_files
from lending.sandbox.remedies import how_to_install, sandbox_remedy
from lending.sandbox.system import closed_path

APPARMOR = {"proc/sys/kernel/apparmor_restrict_unprivileged_userns": "1\n"}


def test_a_profile_on_the_path_is_replaced_by_the_directory_that_the_sandbox_shows(tmp_path, monkeypatch):
    (tmp_path / ".nix-profile").symlink_to("/usr")
    (tmp_path / "private").symlink_to(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}/.nix-profile/lib:/run/current-system/sw/bin:{tmp_path}/private:/bin")
    assert closed_path() == ["/usr/lib", "/run/current-system/sw/bin", f"{tmp_path}/private", "/bin", "/usr/bin"]


def test_directory_service_account_is_added_to_the_sandbox_account_files(tmp_path, monkeypatch):
    uid, gid = os.getuid(), os.getgid()
    entry = pwd.struct_passwd(("alice@corp", "*", uid, gid, "Alice", "/corp/alice", "/bin/zsh"))
    monkeypatch.setattr(pwd, "getpwuid", {uid: entry}.__getitem__)
    (tmp_path / "passwd").write_bytes(other := f"other:x:{uid + 1}:{uid}:caf\xe9:/:/bin/sh".encode("latin-1"))
    (tmp_path / "group").write_text(f"staff:x:{gid}:\n")
    own = f"alice@corp:x:{uid}:{gid}::/corp/alice:/bin/zsh"
    assert account_files(tmp_path) == {"passwd": other + f"\n{own}\n".encode()}


def test_unknown_user_is_named_from_the_environment(tmp_path, monkeypatch):
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)
    monkeypatch.setenv("USER", "a:b")
    files = account_files(tmp_path)
    assert files["passwd"] == f"a_b:x:{os.getuid()}:{os.getgid()}::/tmp:/bin/sh\n".encode()
    assert files["group"].endswith(f":x:{os.getgid()}:\n".encode())


@pytest.mark.parametrize(
    ("release", "told"),
    [
        ({"ID": "linuxmint", "ID_LIKE": "ubuntu debian"}, "(`sudo apt install git`)"),
        ({"ID": "rocky", "ID_LIKE": "rhel centos fedora"}, "(`sudo dnf install git`)"),
        ({"ID": "opensuse-tumbleweed"}, "(`sudo zypper install git`)"),
        ({"ID": "unheard-of"}, "with your package manager"),
    ],
)
def test_the_package_manager_is_that_of_the_distribution(monkeypatch, release, told):
    monkeypatch.setattr(platform, "freedesktop_os_release", lambda: release)
    assert how_to_install("git") == f"install git {told}"


@pytest.mark.parametrize(
    ("files", "said"),
    [
        ({}, ["Under systemd"]),
        (APPARMOR, ["apparmor-profiles"]),
        ({".dockerenv": ""}, ["systempaths=unconfined"]),
        ({".dockerenv": ""} | APPARMOR, ["systempaths=unconfined", "userns=0 there"]),
        ({"run/.containerenv": ""}, ["unmask=ALL"]),
    ],
)
def test_suggested_fix_matches_the_nodes_environment(tmp_path, files, said):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    remedy = sandbox_remedy("bubblewrap failed to run: No permissions to create a namespace", tmp_path)
    known = ("Under systemd", "apparmor-profiles", "systempaths=unconfined", "userns=0 there", "unmask=ALL")
    assert [words for words in known if words in remedy] == said
