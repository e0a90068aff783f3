"""An approver logs in with a client certificate from another network namespace, and answers a question."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

import zenmesh
from chaos.live.netns import Lan
from tests.support.processes import ZENMESH
from tests.support.processes import zenmesh as cli

pytestmark = [pytest.mark.chromium, pytest.mark.processes, pytest.mark.netns]

WORKER = """
def refund(task):
    return task.ask("Refund?", answer_type=bool)
"""
BROWSER = """
import sys
from playwright.sync_api import expect
from tests.support.web import chromium

url, file = sys.argv[1:]
expect.set_options(timeout=60_000)
with chromium() as browser:
    certificate = {"origin": url, "certPath": file, "keyPath": file}
    page = browser.new_page(client_certificates=[certificate], ignore_https_errors=True)
    page.set_default_timeout(60_000)
    page.goto(f"{url}/login")
    page.get_by_role("link", name="Refund?").click()
    page.get_by_label("Yes").check()
    page.get_by_role("button", name="Answer", exact=True).click()
    expect(page.get_by_text("Answer from dana at desk: true")).to_be_visible()
"""


def test_an_approver_on_another_machine_answers_in_the_name_of_their_grant(
    tmp_path, monkeypatch, pytestconfig
) -> None:
    (tmp_path / "remote_desk.py").write_text(WORKER, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    with zenmesh.LocalFederation("desk") as mesh, Lan(2) as lan:
        home, file = str(mesh.directory / "desk"), str(tmp_path / "dana.pem")
        mesh["desk"].lend("refund", "remote_desk:refund")
        task = mesh["desk"].submit("refund", 20)
        cli("access", "grant", "dana", "--scope", "tasks", "--out", file, "--home", home)
        command = [*ZENMESH, "web", "--home", home, "--listen", "0.0.0.0:7433", "--json"]
        with lan.exec(0, command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE).stdout as output:
            assert "link" in json.loads(output.readline())
            browser = [sys.executable, "-c", BROWSER, f"https://{lan.ipv4(0)}:7433", file]
            assert lan.exec(1, browser, cwd=pytestconfig.rootpath).wait(300) == 0
        assert task.result(60) is True
