"""The images that a node has unpacked. All its pools and borrowers share them.

    images/ID/root/        the files
    images/ID/image.json   name, size and environment variables; its mtime is the time of last use
    images/pulling/        the pull in progress

An image is identified by its repository and digest, so that a borrower who knows the digest of a private image cannot
obtain it through another repository. Unused images are evicted to make room for a new one, least recently used first.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec
import trio

from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import IMAGES_MIB, Pool
from lending.sandbox.images.manifests import ImageUnavailable
from lending.sandbox.images.pulling import INSTALL, ROOT, Pull, missing_programs
from lending.sandbox.images.root import Root
from lending.sandbox.processes import Launcher
from lending.sandbox.sandbox import Sandbox
from lending.workspaces.trash import Trash
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.images.names import Reference, allows, parse

DIRECTORY = "images"  # in the agents' private directory
SPARE_DISK = 512 << 20  # bytes that a pull must leave free. Agents are stopped at half this amount
SPARE_INODES = 16_384

_RECORD = "image.json"


class Stored(msgspec.Struct, frozen=True):
    """The metadata of an unpacked container image: its name, size on disk and environment variables."""

    name: str
    size: int  # bytes on disk
    variables: dict[str, str]


def stored_in(directory: Path) -> dict[Path, Stored]:
    """Return a store's images by directory, least recently used first."""
    found = []
    for record in directory.glob(f"*/{_RECORD}"):
        with suppress(OSError, msgspec.MsgspecError):
            found.append(
                (record.stat().st_mtime_ns, record.parent, msgspec.json.decode(record.read_bytes(), type=Stored))
            )
    return {path: stored for _, path, stored in sorted(found) if path.name != "pulling"}


def limit_of(pools: Iterable[Pool]) -> int:
    """Return the disk limit for images, in MiB, for a node with these pools."""
    return max((pool.images_mib for pool in pools if pool.images), default=IMAGES_MIB)


class ImageStore:
    """Provides unpacked images. Each agent can pin one image, which protects that image from eviction."""

    def __init__(self, directory: Path, trash: Trash, launcher: Launcher) -> None:
        self._held: dict[str, Path] = {}  # by agent
        self._directory, self._trash, self._launcher = directory, trash, launcher
        self._stored: dict[Path, Stored] = {}  # least recently used first
        self._pulling = trio.Lock()
        self._reached = "", 0  # the image of the last pull, and that pull's peak size in bytes

    def load(self) -> None:
        """Find the stored images, and remove the leftovers of an interrupted pull. This blocks."""
        self._stored = stored_in(self._directory)
        for path in self._directory.glob("*"):
            if path not in self._stored:
                with suppress(OSError, ZenmeshError):
                    self._trash.take(path)

    def configure(self, pools: Iterable[Pool]) -> None:
        """Evict unused images until the store fits within the highest image limit among `pools`."""
        with suppress(OSError, ZenmeshError):
            self._evict(limit_of(pools) << 20)

    def rows(self, pool: Pool) -> list[Stored]:
        """Return the stored images that `pool` may use."""
        return [stored for stored in self._stored.values() if allows(pool.images, stored.name)]

    async def hold(self, agent: str, name: str, pool: Pool, sandbox: Sandbox, tell: Callable[[str], None]) -> Root:
        """Pin the image `name` for `agent`, pulling it if needed. Raises ZenmeshError and OSError.

        `tell` receives the progress of a pull.
        """
        image = parse(name)
        if not (image.digest and allows(pool.images, name)):
            raise ImageUnavailable("the lender does not allow this image")
        if sandbox.program is None:
            raise ImageUnavailable(f"it requires the closed sandbox, but {sandbox.problem or 'none is available'}")
        if self._find(image) is None:
            if self._pulling.locked():
                tell("waiting for another pull")
            async with self._pulling:
                if self._find(image) is None:
                    await self._pull(image, pool, sandbox, tell)
        path = self._find(image)
        assert path is not None, "the image must still be in the store right after it was found or pulled"
        stored = self._stored[path] = self._stored.pop(path)
        os.utime(path / _RECORD)
        self._held[agent] = path
        return Root(stored.name, path / ROOT, stored.variables)

    def release(self, agent: str) -> None:
        """Unpin the agent's image so that it can be evicted.

        This is safe even if a paused process is still using the image, because that process will never be resumed.
        """
        self._held.pop(agent, None)

    def _find(self, image: Reference) -> Path | None:
        self._stored = {path: one for path, one in self._stored.items() if (path / _RECORD).exists()}
        return next((path for path, stored in self._stored.items() if stored.name == image.exact), None)

    async def _pull(self, image: Reference, pool: Pool, sandbox: Sandbox, tell: Callable[[str], None]) -> None:
        if missing := missing_programs():
            raise ImageUnavailable(f"{missing} on this machine ({INSTALL})")
        self._directory.mkdir(mode=0o700, exist_ok=True)
        if self._reached[0] != image.exact:
            self._reached = image.exact, 0
        # Fail early on a retry if the previous attempt showed that the image does not fit.
        self._make_room(pool, self._reached[1])
        tell(f"contacting {image.registry}")
        work = self._directory / "pulling"
        await in_thread(files.remove, work)
        work.mkdir(mode=0o700)
        try:
            pull = Pull(work, sandbox, self._launcher, partial(self._make_room, pool), pool.images_mib << 20, tell)
            root, size = await pull.run(image)
            stored = Stored(root.name, size, dict(root.variables))
            (work / _RECORD).write_bytes(msgspec.json.encode(stored))
            self._stored[work.rename(self._directory / os.urandom(8).hex())] = stored
        except BaseException:
            with trio.CancelScope(shield=True), suppress(OSError, ZenmeshError):
                await in_thread(files.remove, work)  # not through the trash: the next pull needs the room now
            raise

    def _make_room(self, pool: Pool, used: int) -> int:
        """Evict images to make room for a pull that has written `used` bytes so far.

        Return how many more bytes the pull may write. Raises ImageUnavailable if the pull does not fit.
        """
        most, self._reached = pool.images_mib << 20, (self._reached[0], max(self._reached[1], used))
        in_use = sum(stored.size for path, stored in self._stored.items() if path in self._held.values())
        if used + in_use > most:
            beside = f", of which running tasks use {in_use >> 20:,} MiB" * bool(in_use)
            raise ImageUnavailable(
                f"it does not fit in the image limit of {pool.images_mib:,} MiB{beside}: use a smaller image, or ask"
                f" the lender to run `zenmesh lend {pool.type} --images-mib N`"
            )
        disk = os.statvfs(self._directory)
        free = shutil.disk_usage(self._directory).free - SPARE_DISK
        if free < 0 or (disk.f_files and disk.f_favail < SPARE_INODES):
            raise ImageUnavailable("the lender does not have enough disk space for the image")
        return min(free, most - used - self._evict(most - used))

    def _evict(self, most: int) -> int:
        """Evict unused images until the total size is at most `most` bytes. Return the resulting total."""
        total = sum(stored.size for stored in self._stored.values())
        for path in [path for path in self._stored if path not in self._held.values()]:
            if total > most:
                total -= self._stored.pop(path).size
                self._trash.take(path)
        return total
