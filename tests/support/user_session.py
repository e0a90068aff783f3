"""An ordinary user with an empty home, a real `systemd --user` and a journal, in namespaces of their own.

    with UserSession("alice", lan, 0) as alice:
        alice.type("sh install.sh", online=True)

The user exists only in the session's /etc/passwd, and the home only in its /home. Everything that runs there has the
network of one node of a `Lan`, except commands that are `online`: they fetch packages with this machine's settings.
This needs root. Outside there are a control group and a tmpfs, which are removed at the end.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from chaos.live.netns import Lan
from tests.support.processes import Ran, patiently

UID = 54321
COMMAND_S = 400
SYSTEM_PATH = "/usr/bin:/bin"
_CLIENTS = ("PIP_", "UV_", "NPM_CONFIG_", "SSL_CERT_", "NODE_EXTRA_CA", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
_CLIENT_FILES = (".config/pip/pip.conf", ".config/uv/uv.toml", ".npmrc")
# journald knows a user's unit by the path of its control group.
_BOOT = """
set -e
scratch=$1 uid=$2; shift 2
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs -o mode=755 tmpfs /var/log
mount -t cgroup2 none /sys/fs/cgroup
mount --bind "$scratch/homes" /home
for file in passwd group machine-id; do mount --bind "$scratch/$file" /etc/$file; done
mkdir -p /run/systemd/system /run/systemd/journal /run/systemd/journald.conf.d /var/log/journal /run/user/$uid
printf '[Journal]\\nReadKMsg=no\\nAudit=\\n' > /run/systemd/journald.conf.d/test.conf
touch /run/systemd/journal/flushed
chown $uid /run/user/$uid
chmod 700 /run/user/$uid
group=/sys/fs/cgroup/user.slice/user-$uid.slice/user@$uid.service
mkdir -p $group
chown -R $uid $group
/lib/systemd/systemd-journald &
until [ -S /run/systemd/journal/stdout ]; do sleep 0.05; done
(echo 0 > $group/cgroup.procs; exec "$@") &
wait
"""


class UserSession:
    """One user's systemd session. `before` is a wrapper command that runs as root and starts the user's systemd."""

    def __init__(self, name: str, lan: Lan, index: int, *, home: str = "", before: Sequence[str] = ()) -> None:
        self._name, self._lan, self._index, self._before = name, lan, index, before
        self._scratch = Path(tempfile.mkdtemp(prefix="zenmesh-user-"))
        self._group = control_groups() / self._scratch.name
        self.home = Path("/home", home or name)
        self.files = self._scratch / "homes" / self.home.name  # the home, as the test sees it
        self.typed: list[str] = []

    def __enter__(self) -> UserSession:
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", self._scratch], check=True)  # installs write many files
        self.files.mkdir(parents=True)
        for file in _CLIENT_FILES:
            if (Path.home() / file).is_file():
                (self.files / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(Path.home() / file, self.files / file)
        self.give()
        passwd = f"{Path('/etc/passwd').read_text()}{self._name}:x:{UID}:{UID}::{self.home}:/bin/bash\n"
        (self._scratch / "passwd").write_text(passwd)
        (self._scratch / "group").write_text(f"{Path('/etc/group').read_text()}{self._name}:x:{UID}:\n")
        (self._scratch / "machine-id").write_text(f"{os.urandom(16).hex()}\n")
        self._group.mkdir()
        self.boot()
        return self

    def __exit__(self, *error: object) -> None:
        self.power_off()
        self._group.rmdir()
        subprocess.run(["umount", self._scratch], check=True)
        self._scratch.rmdir()

    def boot(self) -> None:
        """Start journald and the user's systemd."""
        namespaces = ["unshare", "--cgroup", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        systemd = [*self._before, *self._as_user({}), "/lib/systemd/systemd", "--user"]
        inner = [*namespaces, "sh", "-c", _BOOT, "boot", str(self._scratch), str(UID), *systemd]
        enter = ["sh", "-c", 'echo 0 > "$0/cgroup.procs" && exec "$@"', str(self._group)]
        self._process = subprocess.Popen([*enter, *self._lan.argv(self._index, inner)], stdin=subprocess.DEVNULL)
        children = Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        for _ in patiently(60):
            assert self._process.poll() is None, "the session did not start"
            for child in children.read_text().split():
                if Path("/proc", child, "root", f"run/user/{UID}/systemd/private").exists():
                    self._first = child
                    return
        raise AssertionError("systemd did not start")

    def power_off(self) -> None:
        """Kill all processes of the session."""
        self._process.kill()
        self._process.wait()
        assert any("populated 0" in (self._group / "cgroup.events").read_text() for _ in patiently(60))
        for directory, _, _ in os.walk(self._group, topdown=False):
            if directory != str(self._group):
                os.rmdir(directory)

    def give(self) -> None:
        """Make the user the owner of all that the test has put into `files`."""
        subprocess.run(["chown", "-R", f"{UID}:{UID}", self.files], check=True)

    def type(self, line: str, *, online: bool = False) -> Ran:
        """Run a command, and record it in `typed` as a step that the user had to take."""
        self.typed.append(line)
        return self.run(line, online=online)

    def command(self, line: str, *, online: bool = False) -> list[str]:
        """Return the command that runs `line` in a new login shell, as in a new terminal."""
        clients = {name: value for name, value in os.environ.items() if online and name.upper().startswith(_CLIENTS)}
        enter = ["nsenter", "--target", self._first, "--mount", "--pid", *([] if online else ["--net"])]
        shell = ["bash", "--login", "-c", f"cd && {line}"]
        return [*enter, *self._as_user({**clients, "CC": "false", "CXX": "false"}), *shell]

    def run(self, line: str, *, online: bool = False, check: bool = True) -> Ran:
        """Run a command without a terminal."""
        command = self.command(line, online=online)
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_S)
        sys.stdout.write(f"{self._name}$ {line}\n{done.stdout}{done.stderr}")
        assert not check or done.returncode == 0, f"{line}: exit {done.returncode}\n{done.stdout}\n{done.stderr}"
        return Ran(done.returncode, done.stdout, done.stderr)

    def _as_user(self, more: dict[str, str]) -> list[str]:
        variables = {"HOME": self.home, "USER": self._name, "SHELL": "/bin/bash", "PATH": SYSTEM_PATH, **more}
        variables |= {"LANG": "C.UTF-8", "XDG_RUNTIME_DIR": f"/run/user/{UID}"}
        user = ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"]
        return [*user, "env", "-i", *(f"{name}={value}" for name, value in variables.items())]


def control_groups() -> Path:
    """Return the directory of this process's cgroup v2."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    own = Path("/proc/self/cgroup").read_text().rpartition("0::/")[2].strip()
    return Path(next(point for _, point, kind, *_ in mounts if kind == "cgroup2"), own)
