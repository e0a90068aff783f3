"""Builds examples/containers/Dockerfile with buildah, which needs root but no container engine or registry."""

from __future__ import annotations

import fcntl
import json
import os
import runpy
import shutil
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from tests.support.documents import ROOT
from tests.support.npm import CACHE, INSTALL_S

EXAMPLE = ROOT / "examples" / "containers"

_BASE = "localhost/base"
_PIP_SETTINGS = ("index-url", "proxy", "trusted-host")


def _run(*command: str | Path) -> str:
    ran = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_S)
    assert ran.returncode == 0, f"{command}\n{ran.stdout}\n{ran.stderr}"
    return ran.stdout.strip()


def base_archive() -> Path:
    """Return a tar file of a minimal Debian with Python. debootstrap creates it on first use."""
    place = CACHE / "base-image"
    archive, root = place / "bookworm.tar", place / "root"
    place.mkdir(parents=True, exist_ok=True)
    with (place / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not archive.exists():
            shutil.rmtree(root, ignore_errors=True)
            # debootstrap mounts /proc. In a mount namespace, an interrupted run leaves no mount behind.
            packages = "--include=python3,python3-venv,ca-certificates"
            _run("unshare", "--mount", "debootstrap", "--variant=minbase", packages, "bookworm", root)
            unused = ("var/cache/apt", "var/lib/apt/lists", "usr/share/doc", "usr/share/locale", "usr/share/man")
            _run("tar", "-cf", place / "new.tar", "-C", root, *(f"--exclude=./{path}" for path in unused), ".")
            (place / "new.tar").replace(archive)
            shutil.rmtree(root)
    return archive


@dataclass(frozen=True, slots=True)
class Image:
    """An image's root file system and the parts of its configuration that a container runtime applies."""

    root: Path
    environment: dict[str, str]
    directory: str
    user: str

    def edited(self, root: Path, file: str, edits: Mapping[str, str]) -> Image:
        """Return a copy in `root` with text replaced in `file`, as if the last layer had been rebuilt."""
        _run("cp", "--archive", "--link", self.root, root)
        text = (path := root / file).read_text()
        for old, new in edits.items():
            assert text.count(old) == 1, old
            text = text.replace(old, new)
        path.unlink()
        path.write_text(text)
        return replace(self, root=root)


def build_example(place: Path) -> Image:
    """Build the example's image as the guide describes, and return it with its files in `place`."""
    context, tag = place / "context", "support"
    buildah = "buildah", "--storage-driver=vfs", f"--root={place}/storage", f"--runroot={place}/run"
    shutil.copytree(EXAMPLE, context, ignore=shutil.ignore_patterns("wheels", "secrets"))
    wheel = sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", f"--wheel-dir={context}/wheels"
    _run(*wheel, ROOT, *ROOT.glob("packaging/*-shim"))

    empty = _run(*buildah, "from", "scratch")
    _run(*buildah, "add", empty, base_archive(), "/")
    _run(*buildah, "config", f"--env=PATH={os.defpath}", empty)
    _run(*buildah, "commit", "--rm", empty, _BASE)

    options = "--isolation=chroot", "--pull-never", f"--build-arg=BASE={_BASE}", f"--tag={tag}"
    _run(*buildah, "bud", *options, *_pip_volumes(place), context)
    config = json.loads(_run(*buildah, "inspect", "--type=image", tag))["OCIv1"]["config"]
    mounted = _run(*buildah, "mount", _run(*buildah, "from", "--pull-never", tag))
    root = Path(mounted).rename(place / "image")  # only root can enter buildah's storage
    shutil.rmtree(place / "storage")
    return Image(root, dict(one.split("=", 1) for one in config["Env"]), config["WorkingDir"], config["User"])


def _pip_volumes(place: Path) -> list[str]:
    """Return the options that let pip in the build use the same package index as pip on this machine."""
    own = runpy.run_path(str(ROOT / "packaging" / "install_locked.py"))["pip_settings"]()
    lines = [f"{name} = {own[name]}" for name in _PIP_SETTINGS if own.get(name)]
    volumes = {place / "pip.conf": "/etc/pip.conf"}
    if own.get("cert"):
        lines.append("cert = /etc/pip.pem")
        volumes[own["cert"]] = "/etc/pip.pem"
    (place / "pip.conf").write_text("\n".join(["[global]", *lines, ""]))
    return [f"--volume={source}:{target}:ro" for source, target in volumes.items()]
