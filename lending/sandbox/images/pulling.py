"""Downloads an image with skopeo, and unpacks it with umoci. Neither needs root or a daemon.

Both process untrusted input from a borrower, so each can write only to its pull's directory. umoci runs in the closed
sandbox. skopeo needs the network and the lender's credentials, and sees the lender's machine read-only.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio
from msgspec import Struct

from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.images import manifests
from lending.sandbox.images.manifests import BadImage, Blob, Configuration, ImageUnavailable, Manifest
from lending.sandbox.images.root import Root, prepare
from lending.sandbox.processes import Launcher, Program
from lending.sandbox.sandbox import Mount, Sandbox
from lending.sandbox.seccomp import closed_filter
from wire.errors import ZenmeshError
from zenmesh import files
from zenmesh.coding.images import logins
from zenmesh.coding.images.names import Reference
from zenmesh.coding.images.registry import inspect_arguments, reason_in, tls_option

PROGRAMS = ("skopeo", "umoci")
INSTALL = "on Debian: apt install skopeo umoci"
MEMORY_MIB = 1024  # the memory limit for each program
LOOK_S = 0.02  # the interval between checks of free disk space
MEASURE_S = 1.0  # the minimum interval between measurements of the pull's files
MEASURE_SHARE = 5  # the interval is also at least this many times the duration of the last measurement
ROOT = "root"

_CLOSED = Pool(type="umoci", command=("umoci",), closed=True, memory_mib=MEMORY_MIB)
_LAYOUT = "layout"


class _Index(Struct, frozen=True):
    manifests: tuple[Blob]


def missing_programs() -> str:
    """Return a message naming whichever of skopeo and umoci is not installed, or "" if both are."""
    lacking = [name for name in PROGRAMS if shutil.which(name) is None]
    return f"{' and '.join(lacking)} {'are' if lacking[1:] else 'is'} not installed" if lacking else ""


class Pull:
    """Downloads and unpacks one container image into the empty `directory`.

    The callback `tell` receives progress messages. The callback `make_room` receives the number of bytes written so
    far. It returns how many more may be written, or raises ImageUnavailable if the image does not fit. `most` is the
    maximum size of a single file, in bytes.
    """

    def __init__(
        self,
        directory: Path,
        sandbox: Sandbox,
        launcher: Launcher,
        make_room: Callable[[int], int],
        most: int,
        tell: Callable[[str], None],
    ) -> None:
        self._directory, self._sandbox, self._launcher = directory, sandbox, launcher
        self._make_room, self._most, self._tell = make_room, most, tell

    async def run(self, image: Reference) -> tuple[Root, int]:
        """Return the prepared image and its size on disk. Raises ImageUnavailable, BadImage and OSError."""
        login = await in_thread(logins.login_option, image.registry, self._directory)
        manifest = manifests.read(await self._skopeo(*inspect_arguments(image), *login), Manifest)
        source = image
        if manifest.manifests:
            source = image._replace(digest=manifest.for_this_machine())
            manifest = manifests.read(await self._skopeo(*inspect_arguments(source), *login), Manifest)
        self._make_room(size := manifest.download())
        await self._skopeo(
            *("copy", "--quiet", "--retry-times=2", "--remove-signatures", *tls_option(image, "src-"), *login),
            "--dest-compress-format=gzip",  # an older umoci reads no zstd
            *(f"docker://{source.exact}", f"oci:{_LAYOUT}:image"),
            progress=lambda used: f"downloading, {min(100, 100 * used // max(1, size))}% of {_mib(size)}",
        )
        (self._directory / logins.FILE).unlink(missing_ok=True)
        configuration = self._configuration()
        manifests.check_platform([configuration])
        await self._unpack(lambda used: f"unpacking, {_mib(max(0, used - size))} so far")
        await in_thread(files.remove, self._directory / _LAYOUT)
        root = Root(image.exact, self._directory / ROOT, configuration.variables)
        await in_thread(prepare, root)
        self._make_room(size := await in_thread(files.disk_usage, self._directory))
        await self._flush()
        return root, size

    def _configuration(self) -> Configuration:
        layout = self._directory / _LAYOUT

        def read(path: Path) -> bytes:
            with path.open("rb") as file:
                return file.read(manifests.MAX_BYTES)

        def blob(one: Blob | None) -> bytes:
            return read(layout / "blobs" / one.digest.replace(":", "/")) if one else b""

        (listed,) = manifests.read(read(layout / "index.json"), _Index).manifests
        return manifests.read(blob(manifests.read(blob(listed), Manifest).config), Configuration)

    async def _skopeo(self, *arguments: str, progress: Callable[[int], str] | None = None) -> bytes:
        here = str(self._directory)
        command = (
            *(self._sandbox.program or "bwrap", "--die-with-parent", "--unshare-pid", "--new-session"),
            *("--cap-drop", "ALL", "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc"),
            *("--bind", here, here, "--chdir", here, "--", "skopeo", f"--tmpdir={here}", *arguments),
        )
        output, why = await self._watched(command, {**os.environ, "TMPDIR": here}, progress)
        if why:
            raise ImageUnavailable(f"skopeo failed to download the image: {why}")
        return output

    async def _unpack(self, progress: Callable[[int], str]) -> None:
        umoci = Mount(Path(shutil.which("umoci") or "umoci"), Path("/run/umoci"))
        work = Mount(self._directory, Path("/image"), writable=True)
        around = self._sandbox.around(_CLOSED, [umoci, work], work.target)
        command = *around, str(umoci.target), "raw", "unpack", "--rootless", f"--image={_LAYOUT}:image", ROOT
        if why := (await self._watched(command, {}, progress, closed_filter()))[1]:
            if why.endswith("file too large"):  # umoci has removed its files by now
                self._make_room(self._most + 1)
            raise BadImage(f"umoci failed to unpack the image: {why}")

    async def _flush(self) -> None:
        """Sync the files to disk, so that a power failure cannot leave a partial image that looks complete."""
        with suppress(OSError):
            await trio.run_process(["sync", "-f", str(self._directory)], check=False, capture_stderr=True)

    async def _watched(
        self,
        command: tuple[str, ...],
        environment: dict[str, str],
        progress: Callable[[int], str] | None,
        seccomp: bytes = b"",
    ) -> tuple[bytes, str]:
        """Run a command within the pull's limits. Raises ImageUnavailable.

        Return the command's output and its error message, which is empty on success.
        """
        program = Program(
            command=command,
            directory=self._directory,
            environment=environment,
            memory=MEMORY_MIB << 20,
            limits={"RLIMIT_CORE": 0, "RLIMIT_FSIZE": self._most},
            seccomp=seccomp,
        )
        output, errors, excess = bytearray(), bytearray(), None

        async def keep(stream: trio.abc.ReceiveStream, kept: bytearray) -> None:
            async for part in stream:
                kept += part
                del kept[: -manifests.MAX_BYTES]

        async def watch() -> None:
            nonlocal excess
            try:
                await self._watch(progress)
            except (ImageUnavailable, OSError) as error:
                excess = error
                process.kill()

        process = await self._launcher.start(program)
        try:
            async with trio.open_nursery() as watcher:
                watcher.start_soon(watch)
                async with trio.open_nursery() as readers:
                    readers.start_soon(keep, process.output, output)
                    readers.start_soon(keep, process.errors, errors)
                watcher.cancel_scope.cancel()
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                ended = await process.wait()
            await process.close()
        if excess is not None:
            raise excess
        return bytes(output), (reason_in(bytes(errors[-4000:])) or str(ended)) if ended.status else ""

    async def _watch(self, progress: Callable[[int], str] | None) -> None:
        """Periodically measure how much disk space the image pull uses, to enforce its limit and report progress.

        Between measurements, free disk space is polled. If the free space drops enough that the pull may have reached
        its limit, the next measurement starts early.
        """
        while True:
            began, free, left = trio.current_time(), shutil.disk_usage(self._directory).free, 0
            try:
                used = await in_thread(files.disk_usage, self._directory)
            except ZenmeshError:  # a directory was replaced while it was counted
                pass
            else:
                left = self._make_room(used)
                if progress is not None:
                    self._tell(progress(used))
            with trio.move_on_after(max(MEASURE_S, MEASURE_SHARE * (trio.current_time() - began))):
                await trio.sleep(LOOK_S)
                while free - shutil.disk_usage(self._directory).free < left:  # noqa: ASYNC110
                    await trio.sleep(LOOK_S)


def _mib(size: int) -> str:
    return f"{-(-size >> 20):,} MiB"
