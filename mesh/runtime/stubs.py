"""Imports py-libp2p without the parts that the daemon never uses.

Those parts would account for a third of the daemon's memory.

`import libp2p` loads every transport, key type and discovery service that the library supports, along with their
dependencies. zenmesh uses only TCP, Noise, Yamux and Ed25519. The daemon's entry point therefore makes the following
call before anything else imports libp2p. Code that is imported as a library must never make this call.

    import_libp2p_lean()

During that call, import statements in libp2p and multiaddr receive stub modules for the packages in `STUBBED`. Every
name in a stub module is a class that can be subclassed, or used in annotations and `except` clauses, but not called.
Both libraries are pinned, so their use of these names is known. A stub is never added to `sys.modules`, so every
other library gets the real package, whatever its future releases import.

If libp2p later calls a stub, `StubUsed` is raised. Untrusted peers can trigger this. A handshake with an RSA or
secp256k1 key simply fails. A gossip message signed with an RSA key raises the exception in the validator, which is
why gossip validation must catch all exceptions. With the stubs in place, libp2p cannot resolve host names either.

libp2p's own dependencies are not pinned, so they never receive stubs. The modules in `DEFERRED` are imported lazily,
on first attribute access. `ip_codecs.py` replaces one more dependency. Set ZENMESH_NO_STUBS=1 to disable all of this.
"""

from __future__ import annotations

import builtins
import importlib
import logging
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib.util import resolve_name
from types import ModuleType, SimpleNamespace
from typing import Any

OFF_SWITCH = "ZENMESH_NO_STUBS"

STUBBED: Mapping[str, str] = {
    "Crypto": "RSA keys, and the ciphers used by secio and private networks",
    "aioquic": "QUIC and WebTransport; also imports pyOpenSSL and service_identity",
    "anyio": "services on event loops other than trio",
    "coincurve": "secp256k1 keys",
    "cryptography.x509": "certificates from ACME servers",
    "dns": "DNS lookups for multiaddrs, which zenmesh resolves before passing them to libp2p",
    "fastecdsa": "ECDSA keys and the secio key exchange",
    "httpx": "certificates from ACME servers",
    "importlib.metadata": "looking up the libp2p version for the Identify protocol; also imports email and zipfile",
    "libp2p.crypto.keystore": "keys in files",
    "libp2p.discovery": "libp2p's own mDNS, UPnP and bootstrap discovery; also imports zeroconf and miniupnpc",
    "libp2p.kad_dht": "the distributed hash table; also imports Bitswap and IPNS",
    "libp2p.peer.persistent": "persistent peer stores",
    "libp2p.rcmgr.prometheus_exporter": "metrics of the resource manager",
    "libp2p.relay": "circuit relays of libp2p",
    "libp2p.security.insecure": "unencrypted connections",
    "libp2p.security.pnet": "private networks",
    "libp2p.security.tls": "TLS",
    "libp2p.stream_muxer.mplex": "the multiplexer mplex",
    "libp2p.transport.quic": "QUIC; brings X.509",
    "libp2p.transport.websocket": "the WebSocket transport",
    "prometheus_client": "metrics of libp2p",
    "psutil": "the resource manager's memory limits and health checks, and expanding wildcard listen addresses",
    "requests": "certificates from ACME servers, observability",
    "sqlite3": "persistent peer stores",
    "trio_websocket": "the WebSocket transport; also imports wsproto",
}

# Stubs that may be instantiated: libp2p creates them on import or for every host, but never uses them.
INERT = frozenset({"dns.asyncresolver.Resolver", "dns.resolver.Resolver", "importlib.metadata.version"})

DEFERRED: Mapping[str, str] = {
    "bz2": "an archive format of shutil",
    "calendar": "timestamps of protobuf",
    "google.protobuf.internal.python_message": "the implementation of protobuf for platforms without its C extension",
    "google.protobuf.text_format": "messages as text",
    "idna": "trio's support for non-ASCII host names",
    "lzma": "an archive format of shutil",
    "pickle": "an exception class used by protobuf's containers",
    "ssl": "TLS, in trio and libp2p",
    "statistics": "computing the median score of gossip peers; also imports fractions",
}

_PINNED = ("libp2p", "multiaddr")  # only their modules get stubs
_LOGGER = logging.getLogger("zenmesh.network")


def _stubbed_package(name: str) -> str:
    """Return the package in `STUBBED` that a dotted name belongs to, or "" if there is none."""
    return next((package for package in STUBBED if f"{name}.".startswith(f"{package}.")), "")


class StubUsed(Exception):
    """Raised when libp2p uses a feature whose dependency is stubbed out in this process."""

    def __init__(self, name: str) -> None:
        package = _stubbed_package(name)
        super().__init__(f"{name} is not loaded in this process ({STUBBED[package]}); set {OFF_SWITCH}=1 to load it")


class _HollowClass(type):
    """The metaclass of stub classes.

    Looking up any attribute of a stub class returns another stub. Instantiating a stub class raises `StubUsed`,
    unless the class is listed in `INERT`.
    """

    def __getattr__(cls, name: str) -> _HollowClass:
        return _hollow_class(f"{cls.__module__}.{cls.__qualname__}", name)

    def __call__(cls, *args: object, **kwargs: object) -> object:
        hollow = next(base for base in cls.__mro__ if _stubbed_package(base.__module__))
        name = f"{hollow.__module__}.{hollow.__qualname__}"
        if name not in INERT:
            raise StubUsed(name)
        return super().__call__()


def _hollow_class(owner: str, name: str) -> _HollowClass:
    if name.startswith("__"):  # Python's special attributes must not appear to exist
        raise AttributeError(name)
    return _HollowClass(name, (Exception,), {"__module__": owner})


class _HollowModule(ModuleType):
    def __getattr__(self, name: str) -> _HollowClass:
        hollow = _hollow_class(self.__name__, name)
        setattr(self, name, hollow)
        return hollow


class _DeferredModule(ModuleType):
    def __getattr__(self, name: str) -> Any:
        return getattr(importlib.import_module(self.__name__), name)


_hollow_module = cache(_HollowModule)


def _is_pinned(module: str) -> bool:
    return module.partition(".")[0] in _PINNED


def _deferred(name: str, fromlist: Sequence[str]) -> object:
    """Return a lazily loaded module if an import statement names a module in `DEFERRED`. Otherwise return None.

    Both `import a` and `from a import b` are supported.
    """
    if not fromlist and name in DEFERRED and "." not in name:
        return _DeferredModule(name)
    if len(fromlist) == 1 and (child := f"{name}.{fromlist[0]}") in DEFERRED:
        return SimpleNamespace(**{fromlist[0]: _DeferredModule(child)})
    return None


@contextmanager
def third_party_stubs() -> Iterator[None]:
    """Inside this context, the import statements of libp2p and multiaddr get stubs for the packages in `STUBBED`."""
    real = builtins.__import__

    def lean(
        name: str, globals: Any = None, locals: Any = None, fromlist: Sequence[str] | None = (), level: int = 0
    ) -> Any:
        if globals and not level and (deferred := _deferred(name, fromlist or ())):
            return deferred
        if not globals or not _is_pinned(globals.get("__name__", "")):
            return real(name, globals, locals, fromlist, level)
        module = resolve_name("." * level + name, globals["__package__"])
        if not fromlist:  # `import a.b` binds `a`
            top = module.partition(".")[0]
            return _hollow_module(top) if top in STUBBED else real(module)
        if _stubbed_package(module):
            return _hollow_module(module)
        hollow = {child: _hollow_module(f"{module}.{child}") for child in fromlist if f"{module}.{child}" in STUBBED}
        others = [child for child in fromlist if child not in hollow]
        parent = real(name, globals, locals, others, level)
        return SimpleNamespace(**hollow, **{child: getattr(parent, child) for child in others}) if hollow else parent

    builtins.__import__ = lean
    try:
        yield
    finally:
        builtins.__import__ = real


def import_libp2p_lean() -> bool:
    """Import libp2p with the stubs, and return True if they are in use.

    If the stubbed import fails, libp2p is imported in full, with a warning. This does nothing if libp2p is already
    imported, or if ZENMESH_NO_STUBS is 1.
    """
    if os.environ.get(OFF_SWITCH) == "1" or "libp2p" in sys.modules:
        return False
    before = set(sys.modules)
    try:
        with third_party_stubs():
            importlib.import_module("libp2p.pubsub.gossipsub")  # and with it nearly every module of libp2p
        importlib.import_module("mesh.runtime.ip_codecs").install()
    except Exception as error:
        cause = f"{type(error).__name__}: {error}"
    else:
        return True
    for module in filter(_is_pinned, sys.modules.keys() - before):  # they may hold stubs
        del sys.modules[module]
    importlib.import_module("libp2p")
    _LOGGER.warning(
        "failed to import libp2p with stubs, so it was loaded in full, which uses about 35 MB more memory: %s", cause
    )
    return False
