"""The real proxy of LiteLLM before a scripted model. It has loopback only, and takes about 15 s of CPU to start.

with ScriptedModel("made-up") as model, litellm(model, tmp_path, ["anthropic/claude-sonnet-4-5"]) as url:
    ...  # lend with --model-url URL, --model claude-sonnet-4-5 and the key KEY
"""

from __future__ import annotations

import json
import socketserver
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from lending.gateway import bridge
from tests.support import pypi
from tests.support.loopback import loopback_only
from tests.support.processes import patiently
from tests.support.scripted_model import ScriptedModel

KEY = "sk-made-up-key-of-the-company"
START_S = 300.0

_BASES = {"anthropic": "", "openai": "/v1", "gemini": "/v1beta"}


@contextmanager
def litellm(model: ScriptedModel, directory: Path, names: Sequence[str]) -> Iterator[str]:
    """Serve each VENDOR/MODEL of `names` as MODEL, and yield the address. The log is `directory`/litellm.log."""
    directory.mkdir(parents=True, exist_ok=True)
    config, log, socket = directory / "litellm.yaml", directory / "litellm.log", model.socket.with_name("litellm")
    config.write_text(json.dumps(_config(model, names)))
    command = loopback_only(
        [pypi.litellm(), "-m", "uvicorn", "litellm.proxy.proxy_server:app", "--uds", socket],
        home=directory,
        environment={"CONFIG_FILE_PATH": str(config), "LITELLM_LOCAL_MODEL_COST_MAP": "True"},
        model=model,
    )
    with log.open("wb") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as process:
        try:
            next((True for _ in patiently(START_S) if socket.exists() or process.poll() is not None), None)
            assert socket.exists(), log.read_text()
            with _port_for(socket) as port:
                yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()
            socket.unlink(missing_ok=True)


def _config(model: ScriptedModel, names: Sequence[str]) -> dict[str, object]:
    models = []
    for name in names:
        vendor, _, short = name.partition("/")
        access = {"model": name, "api_base": model.url + _BASES[vendor], "api_key": model.key or "none"}
        models.append({"model_name": short, "litellm_params": access})
    return {
        "model_list": models,
        "general_settings": {"master_key": KEY},
        "router_settings": {"num_retries": 0, "disable_cooldowns": True},  # each scripted error arrives once
    }


@contextmanager
def _port_for(socket: Path) -> Iterator[int]:
    """Forward a port of this process's loopback to a Unix socket."""

    class Forward(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            loop = bridge._Loop()
            loop.advance(bridge._connect(loop, self.request, str(socket), ""))
            loop.run()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
