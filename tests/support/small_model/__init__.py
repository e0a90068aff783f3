"""A real model server with a real model: llama.cpp and SmolLM2-135M-Instruct, on loopback.

llama.cpp comes from the PATH, or from `llama.cpp/bin` of $ZENMESH_INTEROP_CACHE. The model is downloaded from Hugging
Face and converted once. The server always takes the most likely token, so a prompt always gets the same answer.
"""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx

from tests.support import pypi
from tests.support.npm import CACHE, INSTALL_S
from tests.support.processes import free_port, patiently

CONTEXT = 8192
START_S = 120

_HERE = Path(__file__).parent
_ONE_THREAD = {"OMP_NUM_THREADS": "1", "MKL_NUM_THREADS": "1"}  # on a busy machine, threads only wait for each other


@contextmanager
def llama_server(key: str, log: Path) -> Iterator[str]:
    """Start llama-server with `key` as its API key, and yield its URL."""
    program = shutil.which("llama-server") or shutil.which("llama-server", path=CACHE / "llama.cpp" / "bin")
    assert program, f"this test needs llama-server, on the PATH or in {CACHE / 'llama.cpp'}"
    port = free_port()
    command = [program, "--model", weights(), "--jinja", "--chat-template-file", _HERE / "chat.jinja"]
    command += ["--host", "127.0.0.1", "--port", port, "--api-key", key, "--offline", "--metrics"]
    command += ["--ctx-size", CONTEXT, "--parallel", 1, "--threads", 1, "--samplers", "top_k", "--top-k", 1]
    url = f"http://127.0.0.1:{port}"
    with log.open("w") as output:
        server = subprocess.Popen(list(map(str, command)), stdout=output, stderr=output, env=_ONE_THREAD)
    try:
        assert any(server.poll() is not None or _is_ready(url) for _ in patiently(START_S)), log.read_text()
        assert server.poll() is None, log.read_text()
        yield url
    finally:
        server.kill()
        server.wait()


def _is_ready(url: str) -> bool:
    with suppress(httpx.TransportError):
        return httpx.get(f"{url}/health", trust_env=False).is_success
    return False


def weights() -> Path:
    """Return the model's file, which is made once."""
    file = CACHE / "SmolLM2-135M-Instruct.gguf"
    if not file.exists():
        python = pypi.installed(
            "gguf", "gguf==0.19.0", "huggingface_hub==2.8.0", "numpy==2.4.6", "safetensors==0.8.0"
        )
        begun = file.with_suffix(f".{os.getpid()}")
        subprocess.run([python, _HERE / "convert.py", begun], check=True, timeout=INSTALL_S)
        begun.replace(file)
    return file
