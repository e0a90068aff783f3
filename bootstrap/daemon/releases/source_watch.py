"""Detects that a worker's source files differ from the release that it runs.

Contents are compared, because the files of a container image often have a fixed modification time.
"""

from __future__ import annotations

import filecmp
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import trio

from bootstrap.daemon.releases.store import Release, ReleaseStore
from lending.protocol.effects.agent_io import Pool
from mesh.runtime.reporting import LOGGER
from zenmesh.codes import Code, Coded
from zenmesh.common.release_imports import FILES

PAUSE_S = 10.0  # between two comparisons
MAX_LOAD = 0.01  # the share of time that they may take; a large release is compared less often


class SourceWatch:
    """Periodically compares the current releases with the files that they were copied from."""

    def __init__(self, store: ReleaseStore, get_pools: Callable[[], Sequence[Pool]]) -> None:
        self._store = store
        self._get_pools = get_pools
        # By release ID: a hash of the source files' metadata, and the first file that differed then, or "".
        self._compared: dict[str, tuple[int, str]] = {}

    async def run(self) -> None:
        while True:
            began, before = trio.current_time(), self.warnings()
            if any(pool.release for pool in self._get_pools()):
                await trio.to_thread.run_sync(self.compare, abandon_on_cancel=True)  # type: ignore[call-arg]
            for warning in self.warnings():
                if warning not in before:
                    LOGGER.warning("%s", warning)
            await trio.sleep(max(PAUSE_S, (trio.current_time() - began) / MAX_LOAD))

    def warnings(self) -> list[str]:
        return [
            Coded(
                Code.SOURCE_CHANGED,
                f"agents of type {pool.type} still run release {pool.code_version}, but {path} has changed since. To"
                " deploy the current code, run `zenmesh reload`",
            )
            for pool in self._get_pools()
            if pool.release and (path := self._compared.get(pool.code_version, (0, ""))[1])
        ]

    def compare(self) -> None:
        """Compare all current releases with their sources. This blocks."""
        self._compared = {release.id: self._compare(release) for release in self._store.current().values()}

    def _compare(self, release: Release) -> tuple[int, str]:
        top = str(release.directory / FILES)
        paths = sorted(copy.removeprefix(top) for copy in _copies_in(top))
        stamp = hash(tuple(map(_stamp_of, paths)))
        if (known := self._compared.get(release.id)) and known[0] == stamp:
            return known
        filecmp.clear_cache()  # it would trust the size and the modification time
        changed = (path for path in paths if _differs(path, top + path, path in release.manifest.archives))
        return stamp, next(changed, "")


def _copies_in(top: str) -> Iterator[str]:
    """Yield the copied files of a release, without its symlinks and the empty files that serve as mount points."""
    for directory, _, names in os.walk(top):
        for path in (os.path.join(directory, name) for name in names if not directory.endswith("/__pycache__")):
            with suppress(OSError):  # the release is being deleted
                found = os.lstat(path)
                if stat.S_ISREG(found.st_mode) and (found.st_size or path.endswith(".py")):
                    yield path


def _stamp_of(path: str) -> tuple[int, ...]:
    with suppress(OSError):
        found = os.stat(path)
        return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns
    return ()


def _differs(source: str, copy: str, is_archive: bool) -> bool:
    try:
        if is_archive:  # its copy was filtered
            return os.stat(source).st_mtime_ns != os.stat(copy).st_mtime_ns
        return not filecmp.cmp(source, copy, shallow=False)
    except OSError:
        return True
