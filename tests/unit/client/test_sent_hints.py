"""The client sends a value's hints beside its JSON, without changing a key or failing on a 0.11 node."""

import json
from uuid import UUID

import pytest
from pydantic import BaseModel, Field

import zenmesh


class Change(BaseModel):
    name: str | None = None
    email: str | None = None
    limit: int = 10
    id: UUID = Field(default_factory=lambda: UUID(int=7))


CHANGE_DATA = {"name": "Anna", "email": None, "limit": 10, "id": "00000000-0000-0000-0000-000000000007"}
ROW = {"id": "0a", "state": "DONE", "result": 1, "error": None, "warnings": []}


class Node:
    """A transport that records each accepted request. With a `refusal`, it does not know hints."""

    def __init__(self, refusal=""):
        self.refusal, self.requests = refusal, []

    def request(self, method, target, body=b""):
        if self.refusal and b'"hints"' in body:
            return 400, json.dumps({"error": {"code": 2, "message": self.refusal, "retry_after_s": None}}).encode()
        self.requests.append(json.loads(body))
        return 200, json.dumps({"result": {**ROW, "tasks": [ROW]}}).encode()

    def close(self):
        pass


def test_key_in_a_batch_is_the_one_that_the_previous_release_computes():
    list(zenmesh.Client(node := Node()).map("update", [Change(name="Anna")], key="batch"))
    hints = '{"unset":["email","limit","id"],"generated":["id"]}'
    key = "bf007feb38a707499cfac7ff1fbac6ae-0"
    assert node.requests[0]["items"] == [{"input": CHANGE_DATA, "hints": hints, "key": key}]


def test_node_of_the_previous_release_receives_only_the_json():
    zenmesh.Client(node := Node("task/submit has no field 'hints'")).submit("update", Change(name="Anna"))
    assert node.requests[0]["input"] == CHANGE_DATA
    node = Node("'items': Object contains unknown field `hints` - at `$[0]`")
    assert list(zenmesh.Client(node).map("update", [Change(name="Anna")])) == [1]


def test_hints_are_not_dropped_after_another_error():
    with pytest.raises(zenmesh.UsageError, match="too long"):
        zenmesh.Client(Node("'hints' is too long")).submit("update", Change(name="Anna"))
