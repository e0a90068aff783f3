"""libp2p works with its unused imports stubbed. Tests use subprocesses, since an import cannot be undone."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from importlib.metadata import version
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from libp2p.crypto.keys import KeyPair
from libp2p.crypto.rsa import create_new_key_pair as create_rsa_keys
from libp2p.crypto.secp256k1 import Secp256k1PrivateKey, Secp256k1PublicKey
from libp2p.host.ping import PingService
from libp2p.network.exceptions import SwarmDialAllFailedError
from multiaddr import Multiaddr

from mesh.runtime.stubs import DEFERRED, OFF_SWITCH, STUBBED, import_libp2p_lean
from tests.support.bare_libp2p import BareHost, bare_host, ed25519_keys, within

ROOT = Path(__file__).parents[2]
BROUGHT_ALONG = ("OpenSSL", "service_identity", "wsproto", "pylsqpack", "urllib3", "zeroconf", "miniupnpc")
TOPIC = "echo"
PATIENCE_S = 120

# One host that sends everything on TOPIC back in upper case; ends with its input.
ECHO_HOST = f"""
from mesh.runtime.stubs import import_libp2p_lean
assert import_libp2p_lean()
import sys
import trio
from tests.support.bare_libp2p import bare_host, ed25519_keys, within

async def echo(pubsub, subscription):
    while True:
        message = await subscription.get()
        if message.data.islower():
            await pubsub.publish({TOPIC!r}, message.data.upper())

async def main():
    async with bare_host(ed25519_keys(1)) as bare, trio.open_nursery() as nursery:
        nursery.start_soon(echo, bare.pubsub, await bare.pubsub.subscribe({TOPIC!r}))
        print(bare.address, flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)
        nursery.cancel_scope.cancel()

trio.run(main)
"""


def run(script: str, **environment: str) -> Any:
    """Run a script in a new interpreter, and parse its output as JSON."""
    done = subprocess.run(
        [sys.executable, "-c", f"import json, sys\nfrom mesh.runtime.stubs import import_libp2p_lean\n{script}"],
        cwd=ROOT,
        env=child_environment() | environment,
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def child_environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if name != OFF_SWITCH}
    return kept | {"PYTHONPATH": str(ROOT)}


@pytest.mark.long
def test_nothing_stubbed_is_loaded_and_no_trace_of_the_stubs_is_left() -> None:
    heavy = tuple(f"{name}." for name in (*STUBBED, *BROUGHT_ALONG))
    script = f"""
lean = import_libp2p_lean()
import libp2p.pubsub.gossipsub, libp2p.transport.tcp.tcp, libp2p.rcmgr.manager
loaded = [name for name in sys.modules if (name + ".").startswith({heavy})]
print(json.dumps([lean, loaded, __import__.__module__]))
"""
    assert run(script) == [True, [], "builtins"]


def test_lean_import_does_nothing_if_libp2p_is_already_loaded() -> None:
    assert [import_libp2p_lean(), import_libp2p_lean()] == [False, False]


@pytest.mark.long
def test_disabling_the_lean_import_loads_every_stubbed_module() -> None:
    script = f"""
lean = import_libp2p_lean()
import libp2p
print(json.dumps([lean, sorted(set({list(STUBBED)}) - set(sys.modules))]))
"""
    assert run(script, **{OFF_SWITCH: "1"}) == [False, []]


@pytest.mark.long
def test_later_imports_get_the_real_packages() -> None:
    script = f"""
import_libp2p_lean()
from libp2p import kad_dht
assert kad_dht.__spec__.origin
import importlib
hollow = [name for name in {list(STUBBED)} if importlib.import_module(name).__spec__.origin is None]
import sqlite3, dns.message, prometheus_client
rows = sqlite3.connect(":memory:").execute("select 6 * 7").fetchall()
question = str(dns.message.make_query("example.org", "A").question[0].name)
count = prometheus_client.Counter("c", "c", registry=prometheus_client.CollectorRegistry())._value.get()
print(json.dumps([hollow, rows, question, count]))
"""
    assert run(script) == [[], [[42]], "example.org.", 0.0]


@pytest.mark.long
def test_a_node_loads_a_deferred_module_only_when_it_is_used() -> None:
    script = f"""
import_libp2p_lean()
import bootstrap.daemon.daemon, mesh.runtime.network, trio
from libp2p.crypto.pb.crypto_pb2 import PublicKey
loaded = sorted(set({[*DEFERRED, "zipfile"]}) & set(sys.modules))
import ssl
tls = trio.SSLStream(None, ssl.create_default_context(), server_hostname="example.org")
print(json.dumps([loaded, tls.server_hostname, str(PublicKey(data=b"x")).strip()]))
"""
    assert run(script) == [[], "example.org", 'data: "x"']


@pytest.mark.long
def test_a_node_reads_ip_addresses_as_multiaddr_does_without_loading_netaddr() -> None:
    good = ["/ip4/0.0.0.0", "/ip4/192.0.2.255/tcp/1", "/ip6/::", "/ip6/::FFFF:192.0.2.1", "/ip6/2001:0db8:0:0:1::1"]
    bad = ["/ip4/192.0.2", "/ip4/192.0.2.256", "/ip4/::1", "/ip4/1", "/ip6/192.0.2.1", "/ip6/fe80::1%lo", "/ip6/é"]
    script = f"""
import_libp2p_lean()
from multiaddr import Multiaddr, exceptions
def read(text):
    try:
        return [Multiaddr(text).to_bytes().hex(), str(Multiaddr(Multiaddr(text).to_bytes()))]
    except exceptions.StringParseError:
        return None
print(json.dumps([list(map(read, {good + bad})), "netaddr" in sys.modules]))
"""
    expected = [[packed.hex(), str(Multiaddr(packed))] for packed in (Multiaddr(text).to_bytes() for text in good)]
    assert run(script) == [expected + [None] * len(bad), False]


def beside_multihash(directory: Path, code: str) -> dict[str, str]:
    """Return an environment in which py-multihash, which libp2p imports, begins with `code`."""
    copy = shutil.copytree(Path(sys.modules["multihash"].__file__).parent, directory / "multihash")
    (copy / "__init__.py").write_text(f"{code}\n{(copy / '__init__.py').read_text()}")
    return {"PYTHONPATH": f"{directory}:{ROOT}"}


# Like py-multihash 4. libp2p has asked for some of these packages before, and asks for the others afterwards.
USES_STUBBED_PACKAGES = """
from importlib.metadata import version
from Crypto.Hash import keccak
import sqlite3
SEEN = [version("libp2p"), keccak.new(digest_bits=256).hexdigest()[:8], sqlite3.connect(":memory:").total_changes]
"""


@pytest.mark.long
def test_another_library_gets_the_real_packages_and_libp2p_still_gets_stubs(tmp_path: Path) -> None:
    script = """
lean = import_libp2p_lean()
import multihash
print(json.dumps([lean, multihash.SEEN, "Crypto.PublicKey" in sys.modules]))
"""
    seen = [version("libp2p"), "c5d24601", 0]
    assert run(script, **beside_multihash(tmp_path, USES_STUBBED_PACKAGES)) == [True, seen, False]


@pytest.mark.long
def test_if_the_lean_import_fails_all_is_imported_with_a_warning() -> None:
    script = """
import logging.handlers
from mesh.runtime import stubs
stubs.INERT = frozenset()  # so libp2p fails halfway
logging.getLogger("zenmesh").addHandler(log := logging.handlers.BufferingHandler(10))
lean = import_libp2p_lean()
import mesh.runtime.host
values = [value for module in list(sys.modules.values()) for value in vars(module).values()]
hollow = [repr(value) for value in values if type(value) in (stubs._HollowModule, stubs._HollowClass)]
print(json.dumps([lean, hollow, [record.getMessage() for record in log.buffer]]))
"""
    lean, hollow, (warning,) = run(script)
    assert (lean, hollow) == (False, [])
    assert warning.startswith("failed to import libp2p with stubs")
    assert "StubUsed: " in warning


@pytest.mark.long
def test_a_broken_library_is_reported_with_its_own_error(tmp_path: Path) -> None:
    script = """
try:
    import_libp2p_lean()
except Exception as error:
    print(json.dumps(repr(error)))
"""
    assert run(script, **beside_multihash(tmp_path, "raise OSError('broken')")) == "OSError('broken')"


@pytest.mark.long
def test_error_for_an_omitted_feature_names_it() -> None:
    script = """
import_libp2p_lean()
from mesh.runtime.stubs import StubUsed
from libp2p.crypto.rsa import RSAPublicKey
from libp2p.host.basic_host import UpnpManager
said = []
for attempt in (lambda: RSAPublicKey.from_bytes(b"x"), UpnpManager):
    try:
        attempt()
    except StubUsed as error:
        said.append(str(error))
print(json.dumps(said))
"""
    assert run(script) == [
        f"{package}.{name} is not loaded in this process ({STUBBED[package]}); set {OFF_SWITCH}=1 to load it"
        for package, name in (("Crypto", "PublicKey.RSA.import_key"), ("libp2p.discovery", "upnp.upnp.UpnpManager"))
    ]


@asynccontextmanager
async def echo_host(environment: dict[str, str]) -> AsyncIterator[str]:
    """Yield the address of a lean host in its own process, which must stay alive. Its shutdown is not checked."""
    process = await trio.lowlevel.open_process(
        [sys.executable, "-c", ECHO_HOST], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, env=environment
    )
    assert process.stdin
    assert process.stdout
    try:
        yield (await process.stdout.receive_some()).decode().strip()
        assert process.poll() is None, "the host ended by itself"
    finally:
        process.kill()


def create_secp256k1_keys() -> KeyPair:
    """Make the keys with `cryptography`, since this environment has only a placeholder for coincurve."""
    key = ec.derive_private_key(7, ec.SECP256K1())
    point = key.public_key().public_bytes(Encoding.X962, PublicFormat.CompressedPoint)
    public = Secp256k1PublicKey(SimpleNamespace(format=lambda: point))
    private = Secp256k1PrivateKey(SimpleNamespace(sign=lambda data: key.sign(data, ec.ECDSA(SHA256()))))
    private.get_public_key = lambda: public
    return KeyPair(private, public)


async def speaks(bare: BareHost, address: str) -> None:
    """Check Noise, Yamux, identify, ping and gossip in both directions."""
    subscription = await bare.pubsub.subscribe(TOPIC)
    peer = await bare.connect(address)
    await bare.pubsub.wait_for_mesh(peer, TOPIC)
    await bare.pubsub.publish(TOPIC, b"anyone")
    while (await subscription.get()).data != b"ANYONE":
        pass
    assert await PingService(bare.host).ping(peer)
    assert "/ipfs/id/1.0.0" in bare.host.get_peerstore().get_protocols(peer)


@pytest.mark.long
async def test_lean_host_interoperates_with_a_full_one_and_refuses_other_key_types(tmp_path: Path) -> None:
    with within(PATIENCE_S):
        async with echo_host(child_environment() | beside_multihash(tmp_path, USES_STUBBED_PACKAGES)) as address:
            async with bare_host(ed25519_keys(2)) as honest:
                await speaks(honest, address)
            for keys in (create_rsa_keys(2048), create_secp256k1_keys()):
                async with bare_host(keys) as stranger:
                    with pytest.raises(SwarmDialAllFailedError):
                        await stranger.connect(address)
                    assert not stranger.host.get_network().get_connections()
            async with bare_host(ed25519_keys(3)) as honest:
                await speaks(honest, address)
