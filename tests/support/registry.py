"""A real container registry on loopback, and images that are made of this machine's files.

with Registry(tmp_path) as registry:
    name = registry.push("dev:1", system(), layer({"etc/motd": b"Hello"}))  # with its digest
"""

from __future__ import annotations

import copy
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
import urllib.request
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

from chaos.live.relays import free_port
from tests.support.npm import CACHE, INSTALL_S
from tests.support.processes import patiently

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
PROGRAMS = (
    "sh bash cat chmod cp cut dirname echo env find grep head id ln ls mkdir mv readlink rm sed sleep sort stat tail "
    "test touch tr true uname wc"
)
TOOLS = "/opt/tools"  # where the image of `tools` has Lua and PostgreSQL

_TYPE = "application/vnd.oci.image"
_CONFIG = (
    "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{}'}}\n"
)
_ANY_URL = "validation: {manifests: {urls: {allow: ['.*']}}}\n"

Entry = bytes | Path | tarfile.TarInfo  # a file's content, a file to copy, or any other entry


def special(kind: bytes, target: str = "", mode: int = 0o755, **fields: int) -> tarfile.TarInfo:
    """Return an entry of a layer without content, such as a link or a device."""
    info = tarfile.TarInfo()
    info.type, info.linkname, info.mode = kind, target, mode
    for name, value in fields.items():
        setattr(info, name, value)
    return info


def layer(entries: Mapping[str, Entry]) -> bytes:
    """Return a compressed layer with these entries, in this order. Nothing about them is checked."""
    packed = io.BytesIO()
    with gzip.GzipFile(fileobj=packed, mode="wb", compresslevel=1, mtime=0) as file:
        with tarfile.open(fileobj=file, mode="w") as archive:
            for name, entry in entries.items():
                if isinstance(entry, tarfile.TarInfo):
                    info, content = copy.copy(entry), b""
                else:
                    content = entry if isinstance(entry, bytes) else entry.read_bytes()
                    info = special(tarfile.REGTYPE, size=len(content))
                info.name = name
                archive.addfile(info, io.BytesIO(content))
    return packed.getvalue()


def _libraries(programs: Iterable[Path]) -> set[Path]:
    listed = subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout
    return {Path(os.path.normpath(path)) for path in re.findall(r"(/\S+) \(0x", listed)}


@cache
def system() -> bytes:
    """Return a layer with a shell, the usual small programs and the C library, as the slim image of Debian has."""
    programs = {f"usr/bin/{name}": Path(shutil.which(name, path=os.defpath) or name) for name in PROGRAMS.split()}
    needed = _libraries(programs.values())
    libc = next(path.parent for path in needed if path.name.startswith("libc.so"))
    more = "libm.so.6 libdl.so.2 libpthread.so.0 librt.so.1 libutil.so.1 libresolv.so.2 libstdc++.so.6 libgcc_s.so.1"
    more += " libz.so.1"
    entries: dict[str, Entry] = {str(path)[1:]: path for path in (*needed, *(libc / name for name in more.split()))}
    entries |= {"bin": special(tarfile.SYMTYPE, "usr/bin"), "etc/passwd": b"root:x:0:0::/root:/bin/sh\n"}
    return layer(dict(sorted((entries | programs).items())))


def tools() -> Path:
    """Return the file of a layer with Lua and PostgreSQL from conda-forge. It is made once."""
    packed, prefix = CACHE / "image-tools.tar.gz", CACHE / "image-tools"
    if packed.exists():
        return packed
    if not (prefix / "bin/lua").exists():
        options = ["--yes", "--quiet", "--prefix", str(prefix), "--relocate-prefix", TOOLS, "--channel=conda-forge"]
        subprocess.run(["micromamba", "create", *options, "postgresql=17", "lua=5.4"], check=True, timeout=INSTALL_S)
    wanted = [prefix / "bin" / name for name in ("lua", "postgres", "initdb", "psql", "pg_isready")]
    wanted += [prefix / "lib" / name for name in ("plpgsql.so", "dict_snowball.so")]
    wanted += [path for path in _libraries(wanted) if path.is_relative_to(prefix)]
    data = ("*.sql", "*.sample", "*.txt", "postgres.bki", "extension/plpgsql*", "t[is]*/*", "zoneinfo/UTC")
    wanted += [path for pattern in data for path in prefix.glob(f"share/{pattern}") if path.is_file()]
    draft = packed.with_suffix(f".{os.getpid()}")
    draft.write_bytes(layer({f"{TOOLS[1:]}/{path.relative_to(prefix)}": path for path in sorted(wanted)}))
    return draft.rename(packed)


def _digest_of_content(packed: bytes) -> str:
    with gzip.open(io.BytesIO(packed)) as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


class Registry:
    """Debian's `docker-registry`, with its files below `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory / "registry"
        self.host = f"127.0.0.1:{free_port()}"

    def __enter__(self) -> Registry:
        self._directory.mkdir()
        (config := self._directory / "config.yml").write_text(_CONFIG.format(self._directory, self.host) + _ANY_URL)
        self._process = subprocess.Popen(["docker-registry", "serve", config], stdout=subprocess.DEVNULL, env={})
        for _ in patiently(60):
            with suppress(OSError):
                self._send("GET", "/v2/")
                return self
        self.__exit__()
        raise AssertionError("the registry has not started")

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()

    def push(
        self, name: str, *layers: bytes, env: Iterable[str] = (), architecture: str = ARCHITECTURE, **of_layers: Any
    ) -> str:
        """Store an image as REPOSITORY:TAG. Return its full name with the digest."""
        repository = name.partition(":")[0]
        contents = [f"sha256:{_digest_of_content(one)}" for one in layers]
        config = {"os": "linux", "architecture": architecture, "config": {"Env": list(env)}}
        config |= {"rootfs": {"type": "layers", "diff_ids": contents}}
        manifest = {
            "config": self._blob(repository, json.dumps(config).encode(), "config.v1+json"),
            "layers": [self._blob(repository, one, "layer.v1.tar+gzip") | of_layers for one in layers],
        }
        return self._manifest(name, manifest, "manifest")

    def push_list(self, name: str, images: Mapping[str, str]) -> str:
        """Store a list of images of the same repository, by their architectures."""
        listed = []
        for architecture, image in images.items():
            digest, kind = image.partition("@")[2], f"{_TYPE}.manifest.v1+json"
            size = len(self._send("GET", f"/v2/{name.partition(':')[0]}/manifests/{digest}", Accept=kind)[0])
            machine = {"os": "linux", "architecture": architecture}
            listed.append({"mediaType": kind, "digest": digest, "size": size, "platform": machine})
        return self._manifest(name, {"manifests": listed}, "index")

    def _manifest(self, name: str, fields: dict[str, Any], kind: str) -> str:
        (repository, tag), kind = name.split(":"), f"{_TYPE}.{kind}.v1+json"
        text = json.dumps({"schemaVersion": 2, "mediaType": kind, **fields}).encode()
        self._send("PUT", f"/v2/{repository}/manifests/{tag}", text, **{"Content-Type": kind})
        return f"{self.host}/{name}@sha256:{hashlib.sha256(text).hexdigest()}"

    def _blob(self, repository: str, data: bytes, kind: str) -> dict[str, Any]:
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        upload = self._send("POST", f"/v2/{repository}/blobs/uploads/")[1].removeprefix(f"http://{self.host}")
        self._send("PUT", f"{upload}&digest={digest}", data, **{"Content-Type": "application/octet-stream"})
        return {"mediaType": f"{_TYPE}.{kind}", "digest": digest, "size": len(data)}

    def _send(self, method: str, path: str, data: bytes | None = None, **headers: str) -> tuple[bytes, str]:
        request = urllib.request.Request(f"http://{self.host}{path}", data, headers, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as answer:
            return answer.read(), answer.headers.get("Location", "")
