"""`zenmesh a2a` on a real node, as an HTTP client sees it. The expected fields come from the A2A specification."""

from __future__ import annotations

import asyncio
import json
import ssl
import uuid
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from frontends.a2a.tokens import Tokens
from frontends.web.certificates import issue_server, new_authority
from tests.support.a2a_servers import serving
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

WORKERS = '''
from dataclasses import dataclass
from zenmesh.agent import Failed, Task, agent

class Declined(Failed):
    pass

@dataclass
class Order:
    number: int

async def lookup(task: Task, order: Order) -> dict:
    """Look up an order."""
    return {"next": order.number + 1}

async def desk(task: Task, text: str) -> object:
    match text:
        case "history":
            task.session.state = [*(task.session.state or []), task.user]
            return task.session.state
        case "twice":
            return [await task.ask_async(question, answer_type=bool, to="caller") for question in ("One?", "Two?")]
        case "staff":
            return await task.ask_async("Approve the secret?", answer_type=bool)
        case "delegate":
            return await task.call("desk", "twice")
        case "stream":
            for value in "Hel", "lo", {"sources": 3}:
                task.write(value)
            await task.ask_async("More?", to="caller")
            return "Bye"
        case "same":
            task.write("sa")
            task.write("me")
        case "long":
            for number in range(4500):
                task.write(f"{number} ")
            await task.ask_async("More?", to="caller")
        case "cleanup":
            task.on_cancel("release", lambda: None)
            await task.ask_async("Wait?", to="caller")
        case "large":
            return "x" * 3_000_000
        case "decline":
            raise Declined("no such order")
        case "unstorable":
            await task.step_async("check hunter2", object)
        case "crash":
            raise RuntimeError("the password is hunter2")
    return text

@agent(hosted=True)
async def hosted(task: Task, text: str) -> object:
    return await desk(task, text)
'''
MAX_TASKS, MAX_REQUESTS = 3, 4
both_kinds = pytest.mark.parametrize("agent", ["desk", "hosted"])


class Desk:
    """A node, its A2A server and their token file. Another swarm hosts the same agent for it."""

    def __init__(self, federation: Federation, tokens: Path, urls: dict[str, str]) -> None:
        self.federation, self.node, self.tokens, self.urls = federation, federation["desk"], tokens, urls

    def client(self, name: str | None = None, agent: str = "desk") -> Caller:
        name = name or f"u{uuid.uuid4().hex[:8]}"
        return Caller({**self.urls, "desk": self.urls[agent]}, name, Tokens(self.tokens).add(name))


class Caller:
    """A client of the REST binding."""

    def __init__(self, urls: dict[str, str], name: str, token: str) -> None:
        self.name, self.urls, self.url = name, urls, urls["desk"]
        headers = {"Authorization": f"Bearer {token}", "A2A-Version": "1.0"}
        self.http = httpx.Client(headers=headers, timeout=60, verify=False)  # loading certificates is slow

    def post(self, content: object, agent: str = "desk", *, wait: bool = True, **fields: object) -> httpx.Response:
        body = request(content, **fields) | {"configuration": {"returnImmediately": not wait}}
        return self.http.post(f"{self.urls[agent]}/message:send", json=body)

    def send(self, content: object, agent: str = "desk", **fields) -> dict:
        response = self.post(content, agent, **fields)
        assert response.status_code == 200, response.text
        return response.json()["task"]

    def get(self, task: dict) -> httpx.Response:
        return self.http.get(f"{self.url}/tasks/{task['id']}")

    def cancel(self, task: dict) -> httpx.Response:
        return self.http.post(f"{self.url}/tasks/{task['id']}:cancel")

    def list(self, **query: object) -> dict:
        return self.http.get(f"{self.url}/tasks", params=query).raise_for_status().json()

    def events(self, path: str, body: dict | None = None) -> Iterator[dict]:
        with self.http.stream("POST", f"{self.url}/{path}", json=body) as response:
            lines = response.raise_for_status().iter_lines()
            yield from (json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:"))


def request(content: object, **fields: object) -> dict:
    parts = [{"text": content}] if isinstance(content, str) else content
    return {"message": {"messageId": uuid.uuid4().hex, "role": "ROLE_USER", "parts": parts, **fields}}


def state(task: dict) -> str:
    return task["status"]["state"].removeprefix("TASK_STATE_")


def status_text(task: dict) -> str:
    return task["status"]["message"]["parts"][0]["text"]


def artifacts(task: dict) -> dict[str, list]:
    return {one["artifactId"]: one["parts"] for one in task.get("artifacts", ())}


def reason(response: httpx.Response) -> str:
    return response.json()["error"]["details"][0]["reason"]


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    directory = tmp_path_factory.mktemp("a2a")
    (directory / "a2a_desk.py").write_text(WORKERS)
    Tokens(tokens := directory / "tokens").add("first")
    with pytest.MonkeyPatch.context() as patch, Federation("desk", "owner") as federation:
        patch.syspath_prepend(directory)
        federation["desk"].lend("desk", "a2a_desk:desk", concurrency=4)
        federation["desk"].lend("lookup", "a2a_desk:lookup")
        federation["owner"].lend("hosted", "a2a_desk:hosted")
        federation.wait_for(lambda: "hosted" in [one["type"] for one in federation["desk"].agents()["offers"]])
        for name in "desk", "lookup", "hosted":
            federation["desk"].schema(name, timeout=60)
        options = ["--agent", "desk", "--agent", "lookup", "--agent", "hosted", "--subtask-depth", "1"]
        options += ["--max-tasks", str(MAX_TASKS), "--max-requests", str(MAX_REQUESTS)]
        with serving(federation.directory / "desk", tokens, *options) as server:
            yield Desk(federation, tokens, server.urls)
        assert server.process.returncode == 0


def test_a_card_is_public_and_describes_the_input(desk: Desk) -> None:
    card = httpx.get(f"{desk.urls['lookup']}/.well-known/agent-card.json").json()
    assert (card["name"], card["description"]) == ("lookup", "Look up an order.")
    assert card["defaultInputModes"] == ["application/json"]
    assert '"number"' in card["skills"][0]["description"]
    interfaces = [(one["protocolBinding"], one["url"]) for one in card["supportedInterfaces"]]
    assert interfaces == [("JSONRPC", desk.urls["lookup"]), ("HTTP+JSON", desk.urls["lookup"])]
    assert httpx.get(desk.urls["desk"].removesuffix("desk") + ".well-known/agent-card.json").json()["name"] == "desk"


def test_a_typed_agent_accepts_data_and_explains_it(desk: Desk) -> None:
    client = desk.client()
    for content in [{"data": {"number": 41}}], '{"number": 41}':
        assert artifacts(client.send(content, "lookup")) == {"result": [{"data": {"next": 42}}]}
    plain = client.post("Where is my order?", "lookup")
    assert reason(plain) == "CONTENT_TYPE_NOT_SUPPORTED"
    assert '"number"' in plain.json()["error"]["message"]
    wrong = client.send([{"data": {"number": "many"}}], "lookup")
    assert (state(wrong), "number" in status_text(wrong)) == ("REJECTED", True)


def test_large_integers_are_never_rounded(desk: Desk) -> None:
    client, order = desk.client(), {"number": 9007199254740993}
    assert reason(client.post([{"data": order}], "lookup")) == "INVALID_PARAMS"
    task = client.send([{"text": json.dumps(order), "mediaType": "application/json"}], "lookup")
    assert artifacts(task) == {"result": [{"text": '{"next": 9007199254740994}', "mediaType": "application/json"}]}


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ([{"text": "see"}, {"url": "file:///report.pdf"}], "CONTENT_TYPE_NOT_SUPPORTED"),
        ([{"text": "see"}, {"data": {}}], "INVALID_PARAMS"),
        ([{"text": "{", "mediaType": "application/json"}], "INVALID_PARAMS"),
        ([{"text": "[" * 65 + "]" * 65, "mediaType": "application/json"}], "INVALID_PARAMS"),
        ([{}], "INVALID_PARAMS"),
        ([], "INVALID_PARAMS"),
    ],
)
def test_no_part_is_ignored(desk: Desk, parts: list, expected: str) -> None:
    assert reason(desk.client().post(parts)) == expected


def test_a_result_that_is_stored_as_a_file_arrives_whole(desk: Desk) -> None:
    assert artifacts(desk.client().send("large")) == {"result": [{"text": "x" * 3_000_000}]}


@both_kinds
def test_a_message_that_is_sent_again_runs_once(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    for text in "history", "decline":
        first = client.send(text, messageId=text)
        assert client.send(text, messageId=text) == first
    assert reason(client.post("something else", messageId="history")) == "INVALID_PARAMS"
    assert reason(client.post("history", messageId="history", contextId="another")) == "INVALID_PARAMS"
    assert client.list()["totalSize"] == 2


@both_kinds
def test_an_answer_that_is_sent_again_does_not_answer_the_next_question(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    task = client.send("twice")
    assert (state(task), status_text(task)) == ("INPUT_REQUIRED", "One?")
    assert task["status"]["message"]["metadata"]["answerSchema"]["type"] == "boolean"
    assert reason(client.post("perhaps", taskId=task["id"])) == "INVALID_PARAMS"
    for _ in range(2):
        assert status_text(client.send("yes", taskId=task["id"], messageId="first")) == "Two?"
    late = {"questionId": task["status"]["message"]["messageId"]}
    assert reason(client.post("yes", taskId=task["id"], metadata=late)) == "UNSUPPORTED_OPERATION"
    for _ in range(2):
        done = client.send([{"data": False}], taskId=task["id"], messageId="second")
        assert artifacts(done) == {"result": [{"data": [True, False]}]}
    assert reason(client.post("yes", taskId=task["id"])) == "UNSUPPORTED_OPERATION"


@both_kinds
def test_an_answer_applies_to_the_question_that_the_token_last_received(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    task = client.send("twice")
    (handle := desk.node.task(task["id"])).answer(value=True)
    desk.federation.wait_for(lambda: [one["text"] for one in handle.questions()] == ["Two?"])
    assert reason(client.post("yes", taskId=task["id"])) == "UNSUPPORTED_OPERATION"
    assert status_text(client.get(task).json()) == "Two?"
    assert artifacts(client.send("no", taskId=task["id"])) == {"result": [{"data": [True, False]}]}


@both_kinds
def test_a_context_that_needs_input_accepts_no_new_task(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    task = client.send("twice", contextId="chat", messageId="opening")
    assert task["id"] in client.post("yes", contextId="chat").json()["error"]["message"]
    assert client.send("twice", contextId="chat", messageId="opening")["id"] == task["id"]
    assert state(client.send("hello", contextId="elsewhere")) == "COMPLETED"
    assert state(client.cancel(task).json()) == "CANCELED"
    assert state(client.send("hello", contextId="chat")) == "COMPLETED"


@pytest.mark.parametrize("text", ["staff", "delegate"])
def test_other_questions_cannot_be_seen_or_answered(desk: Desk, text: str) -> None:
    client = desk.client()
    task = client.send(text, wait=False)
    question = desk.node.task(task["id"]).wait_for_question(60)
    shown = client.get(task)
    assert (state(shown.json()), question["text"] in shown.text) == ("WORKING", False)
    for metadata in {}, {"questionId": question["id"]}:
        assert reason(client.post("yes", taskId=task["id"], metadata=metadata)) == "UNSUPPORTED_OPERATION"
    (still_open,) = desk.node.task(task["id"]).questions()
    assert still_open["id"] == question["id"]
    assert client.get({"id": still_open["task"]}).status_code == (200 if text == "staff" else 404)
    client.cancel(task)


def test_tokens_share_no_tasks_or_contexts(desk: Desk) -> None:
    alice, bob = desk.client("alice"), desk.client("bob")
    for client, history in (alice, ["alice"]), (bob, ["bob"]), (alice, ["alice", "alice"]):
        task = client.send("history", contextId="same", messageId=str(len(history)))
        assert (task["contextId"], artifacts(task)) == ("same", {"result": [{"data": history}]})
    task, owners = alice.send("twice"), desk.node.submit("desk", "hello", user="bob")
    subscription = bob.http.post(f"{bob.url}/tasks/{task['id']}:subscribe")
    attempts = [bob.get(task), bob.cancel(task), bob.post("yes", taskId=task["id"]), subscription]
    attempts += [bob.get({"id": owners.id}), alice.get({"id": task["id"][:31]})]
    attempts += [alice.post("yes", "lookup", taskId=task["id"])]
    assert [reason(one) for one in attempts] == ["TASK_NOT_FOUND"] * 7
    assert (bob.list()["totalSize"], alice.list(contextId="same")["totalSize"]) == (1, 2)
    assert status_text(alice.get(task).json()) == "One?"


def test_a_hosted_agent_sees_the_token_and_the_context(desk: Desk) -> None:
    client = desk.client(agent="hosted")
    context = client.send("history")["contextId"]
    assert artifacts(client.send("history", contextId=context)) == {"result": [{"data": [client.name] * 2}]}


@both_kinds
def test_only_a_deliberate_failure_is_explained(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    declined, crashed = client.send("decline"), client.send("crash")
    assert (state(declined), status_text(declined)) == ("FAILED", "no such order")
    assert (state(crashed), crashed["id"] in status_text(crashed)) == ("FAILED", True)
    unstorable = client.send("unstorable")  # zenmesh raises this `Failed`, and names the step
    for task in crashed, unstorable:
        assert ("hunter2" in desk.node.task(task["id"]).info["error"]) == (agent == "desk")
    assert "hunter2" not in json.dumps([crashed, unstorable, client.list(includeArtifacts="true")])


def assemble(events: list[dict]) -> dict[str, list]:
    """Apply a stream's events as the specification describes, and join adjacent text."""
    found = artifacts(events[0]["task"])
    for update in (event["artifactUpdate"] for event in events if "artifactUpdate" in event):
        name = update["artifact"]["artifactId"]
        parts = found[name] = found[name] if update.get("append") else []
        for part in update["artifact"]["parts"]:
            if "text" in part and parts and "text" in parts[-1]:
                parts[-1] = {"text": parts[-1]["text"] + part["text"]}
            elif part != {"text": ""}:
                parts.append(part)
    return found


@both_kinds
def test_a_restarted_stream_replaces_its_artifact(desk: Desk, agent: str) -> None:
    client, written = desk.client(agent=agent), [{"text": "Hello"}, {"data": {"sources": 3}}]
    before = list(client.events("message:stream", request("stream")))
    assert (assemble(before), state(before[-1]["statusUpdate"])) == ({"stream": written}, "INPUT_REQUIRED")
    assert assemble([{"task": {}}, before[-2]]) == {"stream": written}
    assert before[-2]["artifactUpdate"]["lastChunk"], "Google ADK stores the text that its user must approve"
    task = before[0]["task"]
    desk.federation.wait_for(lambda: desk.node.task(task["id"]).info["state"] == "QUEUED")  # it is suspended
    subscription = client.events(f"tasks/{task['id']}:subscribe")
    first = next(subscription)
    answered = list(client.events("message:stream", request("no", taskId=task["id"])))
    expected = {"stream": written, "result": [{"text": "Bye"}]}
    for events in [first, *subscription], answered:
        assert (assemble(events), state(events[-1]["statusUpdate"])) == (expected, "COMPLETED")
        closing = [one for one in events if one.get("artifactUpdate", {}).get("lastChunk")]
        assert assemble([{"task": {}}, *closing]) == expected, "Google ADK stores only the last chunks"
    assert artifacts(client.get(task).json()) == expected


def test_a_result_that_repeats_the_stream_is_sent_once(desk: Desk) -> None:
    assert artifacts(desk.client().send("same")) == {"stream": [{"text": "same"}]}


def test_an_open_task_shows_all_pages_of_its_stream(desk: Desk) -> None:
    text = "".join(f"{number} " for number in range(4500))
    assert artifacts(desk.client().send("long"))["stream"] == [{"text": text}]


def test_a_reply_with_artifacts_ends_with_its_question(desk: Desk) -> None:
    """Google ADK presents the last text of the artifacts as the question."""
    client, message = desk.client(), request("stream")
    task = client.send("stream", messageId=message["message"]["messageId"])
    (repeated,) = client.events("message:stream", message)
    for reply in task, repeated["task"]:
        assert reply["artifacts"][-1]["parts"] == [{"text": "More?"}]
    assert list(artifacts(client.send("no", taskId=task["id"]))) == ["stream", "result"]


def test_a_stream_that_never_pauses_is_still_forwarded() -> None:
    from frontends.a2a.views import TaskView

    class BusyNode:
        """Has received another token whenever it is asked."""

        tokens = iter("abc")

        async def call(self, operation: str, fields: dict) -> dict:
            token = next(self.tokens)
            return {"items": [{"kind": "value", "value": token, "cursor": token}], "ended": False}

    info = {"id": "1", "state": "RUNNING", "attempt": 1, "progress": 0, "submitted_ms": 0, "ended_ms": None}
    view = TaskView(BusyNode(), info)
    assert [asyncio.run(view.updates(info))[0].artifact.parts[0].text for _ in range(3)] == ["a", "b", "c"]


def test_a_cancellation_that_the_owner_has_not_confirmed_says_so(desk: Desk) -> None:
    client = desk.client(agent="hosted")
    task = client.send("twice")
    with desk.federation.pause("owner"):
        cancelled = client.cancel(task).json()
    assert (state(cancelled), "may still complete" in status_text(cancelled)) == ("WORKING", True)
    desk.federation.wait_for(lambda: state(client.get(task).json()) == "CANCELED")


def test_a_cancelled_task_stays_cancelled_during_its_cleanup(desk: Desk) -> None:
    client = desk.client()
    task = client.send("cleanup", messageId="m")
    desk.federation.wait_for(lambda: desk.node.task(task["id"]).info["state"] == "QUEUED")
    assert state(client.cancel(task).json()) == "CANCELED"
    desk.federation.wait_for(lambda: desk.node.task(task["id"]).info["cleanup_state"] == "done")
    again = client.send("cleanup", messageId="m")
    assert (again["id"], state(again), client.list()["totalSize"]) == (task["id"], "CANCELED", 1)
    assert reason(client.cancel(task)) == "TASK_NOT_CANCELABLE"


def test_tasks_are_listed_by_their_last_update(desk: Desk) -> None:
    client = desk.client()
    first, second, third = (client.send(text) for text in ("twice", "b", "c"))
    assert [one["id"] for one in client.list(status="TASK_STATE_INPUT_REQUIRED")["tasks"]] == [first["id"]]
    client.cancel(first)
    page = client.list(pageSize=2)
    assert ([one["id"] for one in page["tasks"]], page["totalSize"]) == ([first["id"], third["id"]], 3)
    assert "artifacts" not in page["tasks"][1]
    last = client.list(pageSize=2, pageToken=page["nextPageToken"], includeArtifacts="true")
    assert (last["tasks"], last["nextPageToken"]) == ([second], "")
    assert client.list(statusTimestampAfter=third["status"]["timestamp"])["totalSize"] == 2


def test_open_tasks_are_limited_for_each_token(desk: Desk) -> None:
    client = desk.client()
    tasks = [client.send("twice", messageId=str(number)) for number in range(MAX_TASKS)]
    refused = client.post([{"data": {"number": 1}}], "lookup")
    assert (refused.status_code, refused.headers["Retry-After"]) == (429, "1")
    assert client.send("twice", messageId="0")["id"] == tasks[0]["id"]
    assert state(desk.client().send("hello")) == "COMPLETED"
    client.cancel(tasks[0])
    assert state(client.send("hello")) == "COMPLETED"


def test_streams_are_limited_and_end_with_their_client_or_token(desk: Desk) -> None:
    client = desk.client()
    task = client.send("twice")
    streams = [client.events(f"tasks/{task['id']}:subscribe") for _ in range(MAX_REQUESTS)]
    assert [state(next(stream)["task"]) for stream in streams] == ["INPUT_REQUIRED"] * MAX_REQUESTS
    assert client.get(task).status_code == 429
    streams.pop().close()
    desk.federation.wait_for(lambda: client.get(task).status_code == 200)
    Tokens(desk.tokens).revoke(client.name)
    assert client.get(task).status_code == 401
    for stream in streams:
        with pytest.raises(httpx.RemoteProtocolError):
            next(stream)
    assert state(desk.client(client.name).get(task).json()) == "INPUT_REQUIRED"


def test_requests_need_a_token_and_a_small_json_body(desk: Desk) -> None:
    client, call = desk.client(), {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": request("hello")}
    for headers in {}, {"Authorization": "Bearer wrong"}:
        for refused in httpx.post(client.url, json=call, headers=headers), httpx.get(f"{client.url}/tasks"):
            assert (refused.status_code, refused.headers["WWW-Authenticate"]) == (401, "Bearer")
    assert client.post("x" * (1 << 20)).status_code == 413
    assert client.http.post(f"{client.url}/message:send", content=json.dumps(call["params"])).status_code == 415
    assert client.http.post(client.url, content=json.dumps(call)).json()["error"]["code"] == -32005
    assert client.list()["totalSize"] == 0
    assert state(client.http.post(client.url, json=call).json()["result"]["task"]) == "COMPLETED"


@both_kinds
def test_an_input_over_the_limit_is_refused_with_the_limit(desk: Desk, agent: str) -> None:
    client = desk.client(agent=agent)
    expanding = [{"text": f"[{'1e15,' * 60_000}0]", "mediaType": "application/json"}]  # 300 kB in the request
    for content in "x" * 749_999, "x" * 1_040_000, expanding:
        refused = client.post(content)
        assert (reason(refused), "750,000" in refused.text) == ("INVALID_PARAMS", True)
    assert state(client.send("x" * 749_998)) == "COMPLETED"


def test_a_damaged_token_file_refuses_everyone(desk: Desk) -> None:
    client = desk.client()
    content = desk.tokens.read_bytes()
    assert client.list()["tasks"] == []
    desk.tokens.write_bytes(content[:-10])
    status = client.post("hello").status_code
    desk.tokens.write_bytes(content)
    assert (status, client.list()["tasks"]) == (503, [])


def test_tls_and_a_public_url(desk: Desk, tmp_path: Path) -> None:
    authority = new_authority("test")
    (certificate := tmp_path / "server.pem").write_bytes(issue_server(authority, ["127.0.0.1"]).pem())
    trust = ssl.create_default_context(cadata=authority.public_pem().decode())
    options = "--agent", "desk", "--tls-cert", certificate, "--public-url", "https://agents.example/v1/"
    with serving(desk.federation.directory / "desk", desk.tokens, *options) as server:
        card = httpx.get(f"https://127.0.0.1:{server.port}/.well-known/agent-card.json", verify=trust).json()
    assert card["supportedInterfaces"][0]["url"] == "https://agents.example/v1/desk"
