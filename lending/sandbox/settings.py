"""Writes package manager and git settings for a sandbox, in place of those that a user's home would provide.

The settings are installed system-wide, so the project's own settings files (except `.yarnrc`) take precedence.
Three kinds of settings are written:

- Package index settings, inferred from the project's lock files. Without these settings, a single `uv add` would
  switch every package in the lock file to the public index.
- The lender's extra indexes, if their hosts are allowed. Passwords and tokens are removed.
- URL rewrites that make git fetch from allowed hosts over HTTPS, because the sandbox has no SSH key.
"""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

from lending.gateway.addresses import allows_url, names_for
from lending.gateway.mirrors.names import is_public, mirrors_in
from lending.gateway.own_settings import extra_indexes, scoped_indexes
from lending.gateway.private.paths import hidden
from lending.protocol.effects.agent_io import Pool
from zenmesh.files.trees.disk import READ, opened, parent_of

DIRECTORY = "settings"  # beside the sockets, where the agent cannot write
# A symlink to the generated file; environment variables would not work, since Yarn 2 rejects Yarn 1's.
YARNRC = Path("/etc/yarnrc")
MAX_BYTES = 32 << 20  # the most that is read from one file
MAX_LOCKS = 16  # per kind of lock file
MAX_PROJECTS = 100  # per uv workspace

_ENDINGS = b".lock", b".toml", b".json"  # the suffixes of all files that are read
_URL = r"https?://[\w.:/%~+@\[\]-]+"
_REGISTRY = re.compile(rf'^source = {{ registry = "({_URL})" }}', re.MULTILINE | re.ASCII)
_OPTIONS = re.compile(r"^\[options]\r?\n((?:[a-z].*\n)+)", re.MULTILINE)
_OPTION = re.compile(r'^([a-z-]+) = ("[\w:.+ -]+")', re.MULTILINE | re.ASCII)
_UV_NAMES = {  # maps lock file options to their uv.toml names; later entries take precedence
    "resolution-mode": "resolution",
    "prerelease-mode": "prerelease",
    "fork-strategy": "fork-strategy",
    "exclude-newer": "exclude-newer",
    "exclude-newer-span": "exclude-newer",
}
_TARBALL = re.compile(rf'resolved(?:":)? "({_URL}?/)(?:(@[\w.-]+)/)?[\w.-]+/-/', re.ASCII)


def settings_variables(beside: str) -> dict[str, str]:
    """Return the environment variables that point package managers and git at their generated settings files.

    `beside` is the path of the socket directory inside the sandbox, under which those files are stored.
    """
    top = f"{beside}/{DIRECTORY}"
    return {
        "XDG_CONFIG_DIRS": f"{top}:/etc/xdg",
        "npm_config_globalconfig": f"{top}/npmrc",
        "GIT_CONFIG_SYSTEM": f"{top}/gitconfig",
    }


def write_settings(sockets: Path, task: Path, paths: Collection[bytes], pool: Pool) -> None:
    """Write the package manager and git settings files for a task. This blocks, and raises OSError.

    `paths` lists the files in the task's repository.
    """
    paths = [path for path in paths if path.endswith(_ENDINGS)]  # one pass over a large repository
    texts = {
        "uv/uv.toml": _uv(task, paths),
        "pip/pip.conf": _pip(pool.allow_hosts),
        "npmrc": _npm(task, paths, pool),
        YARNRC.name: _yarn(task, paths, pool),
        "gitconfig": _git(pool.allow_hosts),
    }
    for name, lines in texts.items():
        file = sockets / DIRECTORY / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        if text := "".join(f"{line}\n" for line in lines):  # an empty file would hide an image's own file
            file.write_text(text, "utf-8")


def _uv(task: Path, paths: Collection[bytes]) -> Iterator[str]:
    locks = _texts(task, paths, (b"uv.lock",), MAX_LOCKS)
    nearest = next(locks, "")
    # A lock file without packages names no index.
    lock = next(filter(_REGISTRY.search, chain([nearest], locks)), nearest)
    options = dict(_OPTION.findall("".join(_OPTIONS.findall(lock))))
    settings = {name: options[locked] for locked, name in _UV_NAMES.items() if locked in options}
    yield from (f"{name} = {value}" for name, value in settings.items())
    used = [url for url, _ in Counter(_REGISTRY.findall(lock)).most_common()]
    if private := [url for url in used if not _is_public("pypi", url)]:
        project = "".join(_texts(task, paths, (b"pyproject.toml", b"uv.toml"), MAX_PROJECTS))
        unnamed = [url for url in private if url.partition("://")[2].rstrip("/") not in project]
        for url in reversed(unnamed):
            is_default = private == used and url == unnamed[0]
            yield f'[[index]]\nurl = "{url}"\ndefault = {json.dumps(is_default)}'


def _pip(hosts: Collection[str]) -> Iterator[str]:
    if allowed := [hidden(url) for url in extra_indexes() if allows_url(url, hosts)]:
        yield f"[global]\nextra-index-url = {' '.join(allowed)}"


def _npm(task: Path, paths: Collection[bytes], pool: Pool) -> Iterator[str]:
    settings = {name: hidden(url) for name, url in scoped_indexes().items() if allows_url(url, pool.allow_hosts)}
    settings |= _registries(_texts(task, paths, (b"npm-shrinkwrap.json", b"package-lock.json"), MAX_LOCKS), pool)
    return (f"{name}={url}" for name, url in settings.items())


def _yarn(task: Path, paths: Collection[bytes], pool: Pool) -> Iterator[str]:
    """Yield the lines of Yarn 1's system settings file.

    Yarn 1 reads only command-line options from this file, and ignores ordinary settings. As a workaround, the first
    line is a `--use-yarnrc` option that makes Yarn load the same file again as a regular settings file.
    """
    if settings := _registries(_texts(task, paths, (b"yarn.lock",), MAX_LOCKS), pool):
        yield f'--use-yarnrc "{YARNRC}"'
        yield from (f'"{name}" "{url}"' for name, url in settings.items())


def _registries(locks: Iterable[str], pool: Pool) -> dict[str, str]:
    """Return npm's settings for the private registries in these lock files."""
    locked: dict[str, str] = {}
    for lock in locks:
        for (url, scope), _ in Counter(_TARBALL.findall(lock)).most_common():
            locked.setdefault(f"{scope}:registry" if scope else "registry", url)
    mirror = mirrors_in(pool.indexes).get("npm", "").rstrip("/") + "/"
    if mirror in locked.values():  # so far, the project may have used only scoped packages
        locked.setdefault("registry", mirror)
    return {name: url for name, url in locked.items() if not _is_public("npm", url)}


def _git(hosts: Collection[str]) -> Iterator[str]:
    yield "[include]\npath = /etc/gitconfig"  # an image's own git configuration
    for host in sorted(filter(None, names_for(443, hosts))):
        yield f'[url "https://{host}/"]'
        yield from (
            f"insteadOf = {form}" for form in (f"ssh://git@{host}/", f"git+ssh://git@{host}/", f"git@{host}:")
        )


def _is_public(kind: str, url: str) -> bool:
    with suppress(ValueError):
        return is_public(kind, url)
    return True  # treat a malformed URL as public, so that it is omitted


def _texts(task: Path, paths: Collection[bytes], names: tuple[bytes, ...], most: int) -> Iterator[str]:
    """Yield the contents of up to `most` files whose name is in `names`, least deeply nested first.

    Symlinks are not followed.
    """
    found = [path for path in paths if path.endswith(names) and os.path.basename(path) in names]
    for path in sorted(found, key=lambda one: (one.count(b"/"), one))[:most]:
        with suppress(OSError), opened(task) as top, parent_of(top, path) as (parent, name):
            with opened(name, parent, READ) as handle:
                size = min(os.fstat(handle).st_size, MAX_BYTES)
                yield os.pread(handle, size, 0).decode(errors="replace")
