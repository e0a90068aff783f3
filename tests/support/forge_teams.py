"""Simulates the other participants on a forge: CI, reviewers, and Carol, who pushes and merges."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx

from tests.support.forge_reviews import Said
from tests.support.forges import PASSWORD, MockForge
from tests.support.processes import patiently
from tests.support.trees import sh

WORKFLOW = "on: pull_request\njobs:\n  tests:\n    runs-on: any\n    steps:\n    - run: make\n"


class GiteaTeam:
    """The team of the repository at `path` of a real Gitea. `server` has the owner's login. `clone` is Carol's."""

    def __init__(self, server: httpx.Client, path: str, clone: Path) -> None:
        self._server = server
        self._path = path
        self.clone = clone
        for user, permission in ("bob", "write"), ("carol", "write"), ("eve", "read"):
            if not path.startswith(f"/repos/{user}/"):
                server.put(f"{path}/collaborators/{user}", json={"permission": permission}).raise_for_status()
        url = server.get(path).json()["clone_url"].replace("//", f"//carol:{PASSWORD}@")
        sh(clone.parent, f"GIT_ALLOW_PROTOCOL=http git clone -q -c credential.helper= {url} {clone.name}")

    def head(self, number: int) -> str:
        return str(self._server.get(f"{self._path}/pulls/{number}").json()["head"]["sha"])

    def fail(self, number: int, log: str) -> None:
        """Take the job of WORKFLOW as a runner does, and report that it has failed."""
        token = self._server.post(f"{self._path}/actions/runners/registration-token").json()["token"]
        runner = self._runner("Register", {}, name="ci", token=token, labels=["any"])["runner"]
        login = {"x-runner-uuid": runner["uuid"], "x-runner-token": runner["token"]}
        task = next(filter(None, (self._runner("FetchTask", login).get("task") for _ in patiently(60))))["id"]
        rows = [{"time": "2020-01-01T00:00:00Z", "content": line} for line in log.splitlines()]
        self._runner("UpdateLog", login, taskId=task, index=0, rows=rows, noMore=True)
        self._runner("UpdateTask", login, state={"id": task, "result": "RESULT_FAILURE"})
        self.status(number, "lint", "success")

    def status(self, number: int, name: str, state: str, description: str = "") -> None:
        fields = {"state": state, "context": name, "description": description}
        self._server.post(f"{self._path}/statuses/{self.head(number)}", json=fields).raise_for_status()

    def say(self, number: int, *comments: Said) -> None:
        """Post each inline comment as a review. Gitea cannot resolve or hide one by API, so those are omitted."""
        for one in (one for one in comments if not (one.resolved or one.hidden)):
            url, fields = f"{self._path}/issues/{number}/comments", dict[str, Any](body=one.text)
            if one.line:
                url = f"{self._path}/pulls/{number}/reviews"
                fields = {"event": "COMMENT", "comments": [fields | {"path": "a", "new_position": one.line}]}
            self._server.post(url, json=fields, auth=(one.author, PASSWORD)).raise_for_status()

    def merge(self, number: int) -> None:
        url = f"{self._path}/pulls/{number}/merge"
        assert any(self._server.post(url, json={"Do": "merge"}).is_success for _ in patiently(60, 0.3))

    def _runner(self, method: str, headers: dict[str, str], **fields: object) -> Any:
        url = self._server.base_url.join(f"/api/actions/runner.v1.RunnerService/{method}")
        return httpx.post(url, json=fields, headers=headers, timeout=120).raise_for_status().json()


class MockTeam:
    """The team of a mock, whose repository is the directory `origin`. It squashes."""

    def __init__(self, forge: MockForge, origin: Path, clone: Path) -> None:
        self._forge = forge
        self.clone = clone
        forge.origin = origin
        sh(clone.parent, f"git clone -q '{origin}' {clone.name}")

    def head(self, number: int) -> str:
        return self._forge.head_of(self._forge.pulls[number - 1])

    def fail(self, number: int, log: str) -> None:
        self._forge.reviews.logs[self.head(number)] = log

    def say(self, number: int, *comments: Said) -> None:
        head = self.head(number)
        self._forge.reviews.said += [replace(one, commit=head) for one in comments]

    def merge(self, number: int) -> None:
        head, pull = self.head(number), self._forge.pulls[number - 1]
        sh(self.clone, f"git pull -q; git merge -q --squash {head}; git commit -qm Squashed; git push -q")
        pull |= {"state": "merged"} if "iid" in pull else {"state": "closed", "merged_at": "2020-01-01T00:00:00Z"}
