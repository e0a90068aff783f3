"""A real systemd as PID 1 in namespaces of its own, with zenmesh installed at /usr/local/bin/zenmesh.

systemd sees only the units that the test provides. The machine's files and kernel settings are read-only to it, and
its network has only a loopback interface. This needs root. The only trace outside is a control group, which is
removed at the end.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.support.documents import ROOT
from tests.support.processes import patiently
from tests.support.user_session import UID, control_groups

_BOOT = r"""
set -e
etc=$1 source=$2 python=$3 packages=$4 interpreter=$5
ip link set lo up
mount -t tmpfs -o mode=755 tmpfs /mnt
cd /mnt
mkdir source python packages dev dev/pts dev/shm proc
mount --bind -o ro "$source" source
mount --bind -o ro "$python" python
mount --bind -o ro "$packages" packages
"$interpreter" -m venv --without-pip venv
printf '/mnt/source\n/mnt/packages\n' > "$(echo venv/lib/*/site-packages)/zenmesh.pth"
cp -r "$etc" etc
cp /etc/ld.so.cache /etc/os-release etc/
for device in null zero full random urandom tty; do cp -a /dev/$device dev/; done
ln -s pts/ptmx dev/ptmx
mount --bind dev /dev
mount -t devpts -o newinstance devpts /dev/pts
mount --bind etc /etc
for directory in /run /tmp /var /usr/local/bin; do mount -t tmpfs -o mode=755 tmpfs $directory; done
mkdir -p /var/tmp /var/lib /var/log
printf '#!/mnt/venv/bin/python\nimport zenmesh_launcher\nraise SystemExit(zenmesh_launcher.run())\n' > zenmesh
install zenmesh /usr/local/bin/
mount -t proc proc proc  # a sandbox may mount its own /proc only if an uncovered one exists
mount --bind -o ro /proc/sys /proc/sys
mount -t sysfs -o ro sysfs /sys
mount -t cgroup2 none /sys/fs/cgroup
mount -o remount,bind,ro /
exec setpriv --bounding-set=-sys_boot,-sys_time,-sys_module env -i container=other SYSTEMD_GENERATOR_PATH=/none \
    SYSTEMD_UNIT_PATH=/etc/systemd/system /lib/systemd/systemd --system --log-target=null
"""

Shell = Callable[[str], str]


@contextlib.contextmanager
def system_manager(directory: Path, files: dict[str, str]) -> Iterator[Shell]:
    """Boot systemd with these `files` in /etc, and yield a function that runs a shell command there as root."""
    etc = directory / "etc"
    usual = {
        "passwd": f"root:x:0:0::/root:/bin/sh\nzenmesh:x:{UID}:{UID}::/var/lib/zenmesh:/bin/false\n",
        "group": f"root:x:0:\nzenmesh:x:{UID}:\n",
        "machine-id": f"{os.urandom(16).hex()}\n",
        **{f"systemd/system/{name}.target": "[Unit]\n" for name in ("default", "basic", "sysinit")},
    }
    for name, text in (usual | files).items():
        (etc / name).parent.mkdir(parents=True, exist_ok=True)
        (etc / name).write_text(text)
    interpreter = Path("/mnt/python", Path(sys.executable).resolve().relative_to(Path(sys.base_prefix).resolve()))
    places = [etc, ROOT, sys.base_prefix, sysconfig.get_path("purelib"), interpreter]
    namespaces = ["--cgroup", "--mount", "--net", "--ipc", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
    group = control_groups() / f"zenmesh-system-{os.getpid()}"
    group.mkdir()
    enter = ["sh", "-c", 'umask 022 && echo 0 > "$0/cgroup.procs" && exec "$@"', str(group)]
    boot = [*enter, "unshare", *namespaces, "sh", "-c", _BOOT, "boot", *map(str, places)]
    process = subprocess.Popen(boot, stdin=subprocess.DEVNULL)
    try:
        first = _wait_for_systemd(process)

        def run(line: str) -> str:
            inside = ["nsenter", "--target", first, "--mount", "--pid", "--net", "--uts", "--ipc"]
            command = [*inside, "env", "-i", "PATH=/usr/local/bin:/usr/bin:/bin", "sh", "-ec", line]
            done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200)
            assert done.returncode == 0, f"{line}: exit {done.returncode}\n{done.stdout}\n{done.stderr}"
            return done.stdout.strip()

        yield run
    finally:
        process.kill()
        process.wait()
        assert any("populated 0" in (group / "cgroup.events").read_text() for _ in patiently(60))
        for path, _, _ in os.walk(group, topdown=False):
            os.rmdir(path)


def _wait_for_systemd(process: subprocess.Popen[bytes]) -> str:
    """Return the PID of systemd, as seen from outside, once it accepts commands."""
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    for _ in patiently(60):
        assert process.poll() is None, "systemd did not start"
        for child in children.read_text().split():
            is_systemd = Path("/proc", child, "comm").read_text() == "systemd\n"
            if is_systemd and Path("/proc", child, "root/run/systemd/private").exists():
                return child
    raise AssertionError("systemd did not start")
