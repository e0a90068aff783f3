"""The credentials in an exception do not reach the borrower, and a replay sees the same text as the first attempt."""

from __future__ import annotations

import base64
import json
import re
import socket
import subprocess
import sys
import threading
import urllib.request
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import pydantic
import pytest
import requests

from zenmesh.agent import Failed, Task
from zenmesh.agent.replay.redaction import redact_error, redact_text
from zenmesh.agent.replay.stored_errors import describe_error, rebuild_error
from zenmesh.testing import run_worker

URL = "https://me:hunter2@api.test/v1?page=2&key=hunter2"
REDACTED = "https://me:***@api.test/v1?page=2&key=***"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"401 for url '{URL}'", f"401 for url '{REDACTED}'"),
        ("postgresql://ann@corp:p@ss@db:5432/x", "postgresql://ann@corp:***@db:5432/x"),
        ("redis://:pw@db", "redis://:***@db"),
        *((f"mysql://me:{one}@db/a?to=b@c", "mysql://me:***@db/a?to=b@c") for one in ("1#a", "a/b?c", "a/@b#c")),
        ("http://host:80/@ann http://host:80?to=a@b file://C:/a@b", None),
        ("https://ghp_1@git.test/a https://sk_1:@pay.test", "https://***@git.test/a https://***:@pay.test"),
        (
            "with url: /v1?apiKey=a'b&X-Amz-Signature=c (Caused",
            "with url: /v1?apiKey=***&X-Amz-Signature=*** (Caused",
        ),
        ("/cb#access_token=a", "/cb#access_token=***"),
        (r'{"url": "/v1?a=1\u0026sig=b"}', r'{"url": "/v1?a=1\u0026sig=***"}'),
        ("/login?next=%2Fv1%3Fkey%3Da%2Bb%26page%3D2", "/login?next=%2Fv1%3Fkey%3D***%26page%3D2"),
        ("/cb?code=a /cb?state=b&code=c /cb#code=d", "/cb?code=*** /cb?state=b&code=*** /cb#code=***"),
        ("declined: ok=0&code=51, or ok=0;code=51", None),
        ("ssh://git@host/a http://[::1]:80/a@b?keyword=c&zipcode=1 key=d", None),
        ('{"url":"http://host:80","mail":"a@b"}', None),
    ],
)
def test_only_credentials_are_redacted(text, expected) -> None:
    assert redact_text(text) == redact_text(redact_text(text)) == (expected or text)


class Echo(BaseHTTPRequestHandler):
    """Responds with the status in the path, and repeats the URL as many servers do."""

    def do_GET(self) -> None:
        self.send_response(int(self.path[1:4]))
        self.send_header("Location", self.path)
        self.end_headers()
        self.wfile.write(json.dumps({"path": self.path, "confirm": "/confirm?token=issued"}).encode())

    def log_message(self, *args: object) -> None:
        pass


@pytest.fixture(scope="module")
def server():
    with HTTPServer(("127.0.0.1", 0), Echo) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def refuse_connection(server: str) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        requests.get(f"http://127.0.0.1:{unused.getsockname()[1]}/v1?key=hunter2", timeout=60)


@dataclass(frozen=True)
class Target:
    url: str


class Unreachable(Exception):
    """Its message comes from an object that cannot be stored."""

    def __init__(self, url: object) -> None:
        self.url = url

    def __str__(self) -> str:
        return f"cannot reach {self.url}"


def throw(error: Exception, cause: Exception | None = None) -> None:
    raise error from cause


ACTIONS = {
    "httpx": lambda at: httpx.get(f"http://me:hunter2@{at}/401", params={"key": "hunter2"}).raise_for_status(),
    "httpx redirect": lambda at: httpx.get(f"http://{at}/301?api_key=hunter2").raise_for_status(),
    "requests": lambda at: requests.get(f"http://me:hunter2@{at}/500?token=hunter2", timeout=60).raise_for_status(),
    "requests connection": refuse_connection,
    "requests scheme": lambda at: requests.get("htp://me:hunter2@api.test", timeout=60),
    "urllib": lambda at: urllib.request.urlopen(f"http://{at}/403?key=hunter2"),
    "httpx header": lambda at: httpx.get(f"http://{at}/200", headers={"x-api-key": "hunter2\n"}),
    "requests header": lambda at: requests.get(f"http://{at}/200", headers={"x-api-key": "hunter2\n"}, timeout=60),
    "urllib header": lambda at: urllib.request.urlopen(
        urllib.request.Request(f"http://{at}/200", headers={"Authorization": "Bearer hunter2\n"})
    ),
    "subprocess": lambda at: subprocess.run(["sh", "-c", 'echo "$0"; false', URL], check=True, capture_output=True),
    "open": lambda at: open(URL),  # noqa: SIM115
    "pydantic": lambda at: pydantic.TypeAdapter(int).validate_python(f"postgresql://me:hunter2@{'d' * 60}/x"),
    "cause": lambda at: throw(RuntimeError("no rate"), KeyError(URL)),
    "group": lambda at: throw(ExceptionGroup(URL, [ValueError({URL: [Target(URL)]})])),
    "opaque": lambda at: throw(Unreachable(httpx.URL(URL))),
    "opaque argument": lambda at: throw(ValueError(httpx.URL(URL))),
    "Failed": lambda at: throw(Failed(URL)),
}


def readable(stored: object) -> str:
    """Return the JSON of a stored exception, followed by the bytes in it."""
    text = json.dumps(stored)
    encoded = (one for one in re.findall(r'"([A-Za-z0-9+/]{6,}={0,2})"', text) if len(one) % 4 == 0)
    return text + repr(list(map(base64.b64decode, encoded)))


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("name", ACTIONS)
def test_a_caught_error_has_no_credential_and_the_same_text_in_a_replay(name, server) -> None:
    caught = []

    def worker(task: Task) -> None:
        try:
            task.step("fetch", lambda: ACTIONS[name](server))
        except Exception as error:
            caught.append(error)
        task.ask("Continue?")

    assert run_worker(worker, answers=["yes"]).step_calls == ["fetch"]
    first, replayed = caught
    assert (type(first).__name__, str(first)) == (type(replayed).__name__, str(replayed))
    assert "***" in (first.url if name == "urllib" else readable(describe_error(first)))  # its URL is not stored
    assert "hunter2" not in str(first) + readable([describe_error(first), describe_error(replayed)])


KEY = "sk-made-up-0123456789"


def refuse_in_text() -> None:
    raise PermissionError(f"401 for key {KEY}")


def refuse_in_command() -> None:
    raise RuntimeError("the upload failed") from subprocess.CalledProcessError(1, ["upload", KEY], KEY.encode())


def refuse_in_response() -> None:
    request = httpx.Request("GET", "https://api.test/", headers={"Authorization": f"Bearer {KEY}"})
    httpx.Response(
        401, json={"error": f"wrong key: {KEY}"}, headers={"X-Key": KEY}, request=request
    ).raise_for_status()


@pytest.mark.parametrize("fetch", [refuse_in_text, refuse_in_command, refuse_in_response])
def test_a_key_from_the_environment_is_not_stored(monkeypatch, fetch) -> None:
    monkeypatch.setenv("PAY_KEY", f"{KEY}\n")
    monkeypatch.setenv("PAY_LOGIN", f"{KEY}\n")  # the same value under a name that says nothing
    caught = []

    def worker(task: Task) -> None:
        try:
            task.step("fetch", fetch)
        except Exception as error:
            caught.append(error)
        task.ask("Continue?")

    assert run_worker(worker, answers=["yes"]).step_calls == ["fetch"]
    first, replayed = caught
    assert str(first) == str(replayed)
    assert "***" in readable(describe_error(first))
    assert KEY not in readable([describe_error(first), describe_error(replayed)])


def test_settings_in_the_environment_are_not_redacted(monkeypatch) -> None:
    monkeypatch.setenv("SORT_KEY", "created_at")
    monkeypatch.setenv("PAY_HOST", "payments.internal.test")
    text = "payments.internal.test has no column created_at"
    assert redact_text(text) == text


def test_the_request_and_the_servers_own_urls_are_kept(server) -> None:
    with pytest.raises(httpx.HTTPStatusError) as caught:
        httpx.get(url := f"http://{server}/402?key=hunter2").raise_for_status()
    redact_error(error := caught.value)
    assert (type(error), error.request.url) == (httpx.HTTPStatusError, url)
    assert error.response.json() == {"path": "/402?key=***", "confirm": "/confirm?token=issued"}


def test_a_short_parameter_of_the_request_does_not_redact_the_servers_own_token() -> None:
    request, body = httpx.Request("GET", "https://api.test/?page_token=1"), {"next": "/?page_token=a1b"}
    response = httpx.Response(429, json=body, request=request)
    redact_error(httpx.HTTPStatusError("", request=request, response=response))
    assert response.json() == body


def test_values_that_the_function_still_uses_are_not_changed() -> None:
    command, target, error = [sys.executable, URL], Target(URL), ValueError()
    error.args, error.__context__ = (command, target), (outside := KeyError(URL))
    redact_error(error, outside)
    assert error.args == ([sys.executable, REDACTED], Target(REDACTED))
    assert (command[1], target.url, outside.args) == (URL, URL, (URL,))


def test_an_older_record_keeps_its_text() -> None:
    stored = describe_error(Unreachable(httpx.URL(URL)))
    redact_error(error := rebuild_error(stored, "fetch", pytest.fail))
    assert (str(error), describe_error(error)) == (f"cannot reach {URL}", stored)
