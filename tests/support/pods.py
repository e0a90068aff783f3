"""Runs a Kubernetes pod under bubblewrap, with the restrictions of a hardened container. This requires root.

Everything comes from the pod's specification and its image. A setting that is not implemented fails an assertion.
"""

from __future__ import annotations

import base64
import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import psutil

from chaos.live.netns import Lan
from tests.support.container_images import Image
from tests.support.processes import patiently

PATIENCE_S = 180


class Pod:
    """One pod on a host of `lan`. Its volumes are in `place`, and survive restarts.

    The file `hosts` becomes /etc/hosts, and replaces the cluster's DNS. `secret` is the Secret that it may mount.
    """

    def __init__(self, name: str, place: Path, lan: Lan, host: int, hosts: Path, secret: Mapping[str, Any]) -> None:
        self.name, self.host = name, host
        self._place, self._lan, self._hosts, self._secret = place, lan, hosts, secret
        self._process: subprocess.Popen[bytes] | None = None
        place.mkdir()

    @property
    def log(self) -> str:
        return (self._place / "log").read_text()

    def start(self, spec: Mapping[str, Any], images: Mapping[str, Image]) -> None:
        """Start the pod's container."""
        (container,), security = spec["containers"], spec["securityContext"]
        assert container["securityContext"]["readOnlyRootFilesystem"]
        self._spec, self._container, self._image = spec, container, images[container["image"]]
        self._user = f"--reuid={security['runAsUser']}", f"--regid={security['runAsGroup']}", "--clear-groups"
        variables = self._image.environment | {one["name"]: one["value"] for one in container.get("env", ())}
        self._variables = [f"{name}={value}" for name, value in variables.items()]
        words = ["bwrap", "--unshare-user", "--disable-userns", "--unshare-pid", "--as-pid-1", "--unshare-ipc"]
        words += ["--unshare-uts", "--hostname", self.name, "--cap-drop", "ALL", "--die-with-parent"]
        words += ["--ro-bind", self._image.root, "/", "--proc", "/proc", "--dev", "/dev", "--remount-ro", "/dev"]
        words += ["--ro-bind", self._hosts, "/etc/hosts", "--chdir", self._image.directory]
        (self._image.root / "etc/hosts").touch()
        for mount in container.get("volumeMounts", ()):
            (self._image.root / mount["mountPath"].lstrip("/")).mkdir(parents=True, exist_ok=True)
            words += ["--ro-bind" if mount.get("readOnly") else "--bind", self._volume(mount), mount["mountPath"]]
        command = ["setpriv", *self._user, *words, "env", "-i", *self._variables, *container["command"]]
        with (self._place / "log").open("a") as log:
            self._process = self._lan.exec(self.host, command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _volume(self, mount: Mapping[str, Any]) -> Path:
        """Prepare a volume as the kubelet does: root owns it, and the pod has access through its `fsGroup`."""
        path, group = self._place / mount["name"], self._spec["securityContext"]["fsGroup"]
        (volume,) = (one for one in self._spec["volumes"] if one["name"] == mount["name"])
        if path.exists():
            return path
        path.mkdir()
        os.chown(path, 0, group)
        if "persistentVolumeClaim" in volume:
            path.chmod(0o2775)
            (path / "lost+found").mkdir(0o700)
            return path
        assert volume["secret"]["secretName"] == self._secret["metadata"]["name"]
        (path / "..1").mkdir()
        (path / "..data").symlink_to("..1")
        for name, content in self._secret["data"].items():
            (file := path / "..1" / name).write_bytes(base64.b64decode(content))
            os.chown(file, 0, group)
            file.chmod(volume["secret"]["defaultMode"])
            (path / name).symlink_to(f"..data/{name}")
        return path

    def stop(self) -> None:
        """Send SIGTERM to the container's first process. It must exit successfully within the grace period."""
        assert self._process is not None
        self._first_process().send_signal(signal.SIGTERM)
        assert self._process.wait(self._spec["terminationGracePeriodSeconds"]) == 0, self.log

    def _first_process(self) -> psutil.Process:
        assert self._process is not None
        assert self._process.poll() is None, self.log
        (first,) = psutil.Process(self._process.pid).children()
        return first

    def probe(self, kind: str) -> tuple[int, str]:
        """Send an HTTP probe to the pod's address. Return the status and the body, or 0 if nothing responds."""
        request, ports = self._container[kind]["httpGet"], self._container.get("ports", ())
        port = next((one["containerPort"] for one in ports if one["name"] == request["port"]), request["port"])
        url = f"http://{self._lan.ipv4(self.host)}:{port}{request['path']}"
        options = "--silent", "--noproxy", "*", "--max-time", str(self._container[kind]["timeoutSeconds"])
        output = self._lan.run(self.host, ["curl", *options, "--write-out", "%{http_code}", url]).stdout
        return int(output[-3:]), output[:-3]

    def wait_for(self, kind: str, status: int = 200, text: str = "") -> None:
        """Wait until a probe returns `status`, with `text` in the body."""
        for _ in patiently(PATIENCE_S, 0.5):
            assert self._process is not None
            assert self._process.poll() is None, self.log
            if (answer := self.probe(kind))[0] == status and text in answer[1]:
                return
        raise AssertionError(f"{self.name}: {kind} returns {answer}\n{self.log}")

    def exec(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, like `kubectl exec`."""
        enter = "nsenter", f"--target={self._first_process().pid}", "--mount", "--uts", "--net", "--pid", "--wd"
        words = [*enter, "setpriv", *self._user, "env", "-i", *self._variables, *command]
        return subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE_S)
