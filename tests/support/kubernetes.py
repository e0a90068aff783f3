"""A real Kubernetes API server and its etcd, in a network namespace that has only loopback. No pod runs."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from chaos.live.netns import add_namespace, command
from tests.support.npm import CACHE
from tests.support.processes import patiently

PROGRAMS = CACHE / "kubernetes" / "bin"  # .ci/run installs them from conda-forge
NAMESPACE = "shop"
START_S = 180

_TOKEN = "made-up-token"


class ApiServer:
    """A client of the server. It works in a namespace that enforces the `restricted` Pod Security Standard."""

    def __init__(self, inside: tuple[str, ...], place: Path) -> None:
        server = "--server=https://127.0.0.1:6443", f"--certificate-authority={place}/apiserver.crt"
        self._kubectl = (*inside, str(PROGRAMS / "kubectl"), *server, f"--token={_TOKEN}", f"--namespace={NAMESPACE}")

    def run(self, *arguments: str | Path, body: object = None) -> subprocess.CompletedProcess[str]:
        text = "" if body is None else json.dumps(body)
        words = [*self._kubectl, "--warnings-as-errors", *arguments]
        return subprocess.run(words, input=text, capture_output=True, text=True, timeout=START_S)

    def json(self, *arguments: str | Path, body: object = None) -> Any:
        """Run kubectl, which must succeed without a warning, and return the object that it prints."""
        ran = self.run(*arguments, "--output=json", body=body)
        assert ran.returncode == 0, ran.stderr
        return json.loads(ran.stdout)


@contextmanager
def api_server(place: Path) -> Iterator[ApiServer]:
    (place / "tokens.csv").write_text(f"{_TOKEN},admin,1,system:masters\n")
    key, namespace = place / "accounts.key", f"zm{os.getpid()}x9999rt"  # `netns.sweep` recognizes the name
    command("openssl", "genrsa", "-out", str(key))
    inside = "ip", "netns", "exec", namespace, "env", "-i", f"HOME={place}"
    servers = {
        "etcd": [f"--data-dir={place}/etcd"],
        "kube-apiserver": [
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            f"--cert-dir={place}",
            f"--token-auth-file={place}/tokens.csv",
            "--service-account-issuer=test",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        ],
    }
    with ExitStack() as cleanup:
        add_namespace(namespace)
        cleanup.callback(command, "ip", "netns", "delete", namespace)
        command("ip", "-n", namespace, "link", "set", "lo", "up")
        log = cleanup.enter_context((place / "servers.log").open("w"))
        for name, options in servers.items():
            process = subprocess.Popen([*inside, PROGRAMS / name, *options], stdout=log, stderr=log)
            cleanup.enter_context(process)
            cleanup.callback(process.kill)
        server = ApiServer(inside, place)
        for _ in patiently(START_S):
            assert process.poll() is None, Path(log.name).read_text()[-4000:]
            if server.run("get", "--raw=/readyz").returncode == 0:
                break
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        restricted = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}}
        server.json("create", "--filename=-", body=restricted)
        server.json("create", "serviceaccount", "default")  # a cluster's controller would create it
        yield server
