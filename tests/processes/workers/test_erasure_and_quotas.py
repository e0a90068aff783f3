"""On a fleet of real nodes: one user's data can be erased, and a used-up quota does not harm an approved task."""

from __future__ import annotations

import sys
from contextlib import suppress

import pytest

from tests.support.processes import zenmesh as cli
from tests.support.scripted_model import INPUT_TOKENS, ScriptedModel
from zenmesh import TaskFailed, WaitTimeout
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKERS = """
import json, os, urllib.request

def ask_model(text):
    body = json.dumps({"model": "m", "max_tokens": 9, "messages": [{"role": "user", "content": text}]}).encode()
    headers = {"Authorization": "Bearer " + os.environ["OPENAI_API_KEY"]}
    request = urllib.request.Request(os.environ["OPENAI_BASE_URL"] + "/chat/completions", body, headers)
    urllib.request.urlopen(request).read()  # an abandoned response would be charged by an estimate
    return text

def chat(task):
    kind, text = task.input
    task.step("assess", ask_model, text)
    print(text)
    task.write(text)
    task.save(text)
    if kind == "turn":
        task.session.state = [*(task.session.state or []), text]
        return [task.start_sync("chat", ["started", text]), task.call_sync("chat", ["called", text])]
    if kind == "fail":
        raise ValueError(text)
    return task.ask(f"Send {text}?") if kind == "ask" else text

def refund(task):
    task.step("assess", ask_model, "assess")
    task.ask("Refund?")
    try:
        return task.step("explain", ask_model, "explained") if task.input else "paid"
    except OSError:
        return "fallback"

def notify(task):
    task.step("assess", ask_model, "assess")
    task.ask("Notify?")
    happened = (lambda: None) if task.input else None
    try:
        return task.step("send", ask_model, "sent", once=True, happened=happened)
    except OSError:
        return "fallback"
"""


@pytest.fixture
def model(tmp_path, monkeypatch):
    """The settings of a pool that uses a scripted model."""
    (tmp_path / "shop_workers.py").write_text(WORKERS)
    (tmp_path / "key").write_text("made-up-key")
    (tmp_path / "key").chmod(0o600)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    with ScriptedModel() as server:
        yield {"model_api": "openai", "model_url": server.url, "key_file": str(tmp_path / "key")}
    sys.modules.pop("shop_workers", None)


def test_one_of_two_users_is_erased_from_every_home(model):
    addresses = {"ann": "12 Quince Lane", "bob": "7 Medlar Road"}

    def files_with(user: str) -> list[str]:
        found = []
        for file in mesh.directory.rglob("*"):
            with suppress(OSError):  # it is not a regular file, or has just been replaced
                found += [str(file)] if addresses[user].encode() in file.read_bytes() else []
        return found

    def submit(kind: str, user: str, **options):
        return shop.submit("chat", [kind, addresses[user]], user=user, subtask_depth=1, **options)

    with Federation("shop", "team", "third") as mesh:
        shop, home = mesh["shop"], ("--home", str(mesh.directory / "shop"))
        mesh["team"].lend("chat", "shop_workers:chat", count=2, **model)
        for shared in False, True:
            for user in addresses:
                started, _ = submit("turn", user, session=user, shared=shared).result(PATIENCE_S)
                shop.task(started).result(PATIENCE_S)
            submit("fail", "ann", shared=shared).wait(PATIENCE_S)
            (asking := submit("ask", "ann", shared=shared)).wait_for_question(timeout=PATIENCE_S)
            asking.answer(value=addresses["ann"])
            asking.result(PATIENCE_S)
        (waiting := submit("ask", "bob", shared=True)).wait_for_question(timeout=PATIENCE_S)
        assert all(any(f"/{name}/" in file for file in files_with("ann")) for name in ("shop", "team", "third"))

        assert cli("task", "list", "--user", "ann", *home).out.count("chat-") == 10
        removed = cli("task", "rm", "--user", "ann", *home)
        assert "removed 10 tasks" in removed.out
        assert "zenmesh session rm chat ann" in " ".join(removed.err.split())
        cli("session", "rm", "chat", "ann", *home)
        with suppress(WaitTimeout):  # the voters erase their files after the reply
            mesh.wait_for(lambda: not files_with("ann"), 30)
        assert files_with("ann") == []

        waiting.answer(value="yes")
        assert waiting.result(PATIENCE_S) == "yes"
        submit("turn", "bob", session="bob", shared=True).result(PATIENCE_S)
        assert shop.session("chat", "bob", shared=True).state == [addresses["bob"]] * 2


def test_approved_tasks_continue_after_the_quota_is_used_up(model):
    with Federation("shop") as mesh:
        shop = mesh["shop"]
        shop.lend("refund", "shop_workers:refund", tokens_per_day=2 * INPUT_TOKENS, **model)
        tasks = explaining, paying = [shop.submit("refund", explains, shared=True) for explains in (True, False)]
        for task in tasks:
            task.wait_for_question(timeout=PATIENCE_S)
        mesh.wait_for(lambda: all(shop.task(task.id).info["state"] == "QUEUED" for task in tasks))
        for task in tasks:
            task.answer(value="yes")
        assert paying.result(PATIENCE_S) == "paid"
        mesh.wait_for(lambda: "daily quota" in (shop.task(explaining.id).info["reason"] or ""))
        shop.lend("refund", "shop_workers:refund", tokens_per_day=0, **model)
        assert explaining.result(PATIENCE_S) == "explained"


def test_a_once_only_step_that_runs_out_of_quota_ends_as_in_a_crash(model):
    with Federation("shop") as mesh:
        shop = mesh["shop"]
        shop.lend("notify", "shop_workers:notify", tokens_per_day=2 * INPUT_TOKENS, **model)
        tasks = checking, unchecked = [shop.submit("notify", checks, shared=True) for checks in (True, False)]
        for task in tasks:
            task.wait_for_question(timeout=PATIENCE_S)
        mesh.wait_for(lambda: all(shop.task(task.id).info["state"] == "QUEUED" for task in tasks))
        for task in tasks:
            task.answer(value="yes")
            mesh.wait_for(lambda id_=task.id: "daily quota" in (shop.task(id_).info["reason"] or ""))
        shop.lend("notify", "shop_workers:notify", tokens_per_day=0, **model)
        assert checking.result(PATIENCE_S) == "sent"
        with pytest.raises(TaskFailed, match="outcome is unknown"):
            unchecked.result(PATIENCE_S)
