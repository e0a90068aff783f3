"""The warranty claims of examples/support, from upload to shipment. test_support_claims.py provides the servers."""

import hashlib
import os
import random
import re
import socket
from pathlib import Path

import httpx
import psycopg
import pytest
import run
from web import create_app

import zenmesh
from tests.support.claims_site import ADDRESS, NAME, OTHER_ADDRESS
from zenmesh.testing import Federation

TIMEOUT_S = 300  # only a failing test waits this long
PHOTO = random.Random(0).randbytes(5_000_000)
URL, CERTIFICATE = os.environ["DATABASE_URL"], os.environ["DATABASE_URL"].rpartition("=")[2]


@pytest.fixture(scope="module")
def mesh():
    assert os.geteuid() != 0
    with Federation("support", "docs", "warranty") as mesh:
        yield mesh


def generated_tokens():
    headers = {"authorization": f"Bearer {os.environ['MODEL_KEY']}"}
    metrics = httpx.get(f"{os.environ['MODEL_URL']}/metrics", headers=headers, timeout=TIMEOUT_S).text
    return int(re.search(r"tokens_predicted_total (\d+)$", metrics, re.MULTILINE)[1])


def test_claim_is_shipped_once_after_a_failure_and_a_killed_node(mesh):
    support, warranty = mesh["support"], mesh["warranty"]
    with (
        psycopg.connect(URL, autocommit=True) as database,
        run.serve(create_app(mesh.directory / "support")) as url,
        httpx.Client(base_url=url, timeout=TIMEOUT_S) as browser,
    ):
        database.execute(Path(run.__file__).with_name("claims.sql").read_text())
        run.lend_claims(warranty, models=["smol"], key_env="MODEL_KEY", model_url=os.environ["MODEL_URL"])
        assert [pool["isolation"] for pool in warranty.status()["pools"]] == ["closed"]

        def upload(id):
            claim = {"id": id, "item": "kettle", "problem": "The handle broke off on the first day."}
            response = browser.post("/claims", params=claim, content=PHOTO)
            assert response.is_success, response.text
            return support.task(response.json())

        # Only the owner is asked. The kettle is out of stock, so the approved claim fails.
        request = upload("C-1")
        approval = warranty.wait_for_question(timeout=TIMEOUT_S)
        assert re.match(r"Replace the kettle of claim C-1\? \S", approval["text"])
        assert browser.get("/approvals").json() == []
        assert upload("C-1").id == request.id
        warranty.task(approval["task"]).answer(value=True)
        with pytest.raises(zenmesh.TaskFailed, match="kettle is out of stock"):
            request.result(timeout=TIMEOUT_S)
        tokens = generated_tokens()
        assert request.refresh()["usage"]["output_tokens"] == tokens > 0

        # The owner's node is killed while the retry is in the middle of its transaction.
        with psycopg.connect(URL) as restocking:
            database.execute("UPDATE stock SET units = 3 WHERE item = 'kettle'")
            restocking.execute("LOCK TABLE stock")
            retried = request.retry()
            mesh.wait_for(lambda: database.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount, TIMEOUT_S)
            killed = mesh.kill("warranty")
        killed.undo()

        assert retried.result(timeout=TIMEOUT_S) == "A new kettle is on its way."
        assert "A new kettle is on its way." in browser.get(f"/tasks/{retried.id}/reply").text
        with pytest.raises(zenmesh.TaskFailed, match="already been submitted"):
            upload("C-2").result(timeout=TIMEOUT_S)
        claims = database.execute("SELECT * FROM claims").fetchall()
        assert claims == [("C-1", "kettle", hashlib.sha256(PHOTO).hexdigest(), True)]
        assert database.execute("SELECT units FROM stock WHERE item = 'kettle'").fetchall() == [(2,)]
        assert generated_tokens() == tokens


def test_closed_agent_reaches_the_database_only_as_allowed(mesh):
    def query(type, host):
        task = mesh["docs"].submit(type, URL.replace(NAME, host))
        return task.result(timeout=TIMEOUT_S), " ".join(task.refresh()["warnings"])

    psql = ["sh", "-c", """psql "$(tr -d '"')" -Atc 'SELECT 6 * 7' 2>&1; true"""]
    for type, host in {"by-address": ADDRESS, "by-name": NAME}.items():
        mesh["docs"].lend(type, psql, closed=True, read=CERTIFICATE, allow_hosts=[f"{host}:5432"])
    socket.create_connection((OTHER_ADDRESS, 5432), TIMEOUT_S).close()

    assert query("by-address", ADDRESS) == (42, "")
    assert "Network is unreachable" in query("by-address", OTHER_ADDRESS)[0]
    assert "could not translate host name" in query("by-address", NAME)[0]
    output, warning = query("by-name", NAME)
    assert "server closed the connection" in output
    assert f"{NAME} has a private address" in warning
    assert ADDRESS not in warning
    assert any(f"--add-host {ADDRESS}:5432" in str(one) for one in mesh["docs"].status()["warnings"])
