"""Makes the stored federation of a release, with that release's code. See `frozen_homes/README.md`.

    python -m tests.support.freezing 0.11

Each function with `@since` leaves finished or open work of one kind. `tests/processes/test_frozen_homes.py` has a
function of the same name that checks and finishes it.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
import tarfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pydantic
import tomlkit

import zenmesh
from bootstrap.home.secret_file import new_secret, write_secret
from tests.support import earlier, small_acp_agent
from tests.support.coding import TURN_S, repository, submit, typed
from tests.support.old_homes import FROZEN, FROZEN_AT, placeholders, rewrite_paths
from tests.support.processes import Federation, Home, agree, all_vote
from tests.support.releases import COMMITS

# Logs, the clients' state, and what a node recreates when it starts.
_NOT_KEPT = re.compile(
    r"(lock|\.sock|\.state|control\.settings|__pycache__|scratch-\w+|\.private/(python|presets|trash|hosts)|\.sample)$"
    r"|^[^/]+\.log$|/agents/[^/]+\.log$"
)


class Change(pydantic.BaseModel):
    """The input of `programs/revised.py`."""

    label: str
    address: str = ""


@dataclass
class Scene:
    """A running federation of one release. Alice lends, Bob borrows, and Carol only votes."""

    release: str
    federation: Federation
    tasks: dict[str, str] = field(default_factory=dict)  # Bob's task IDs, by label

    def __post_init__(self) -> None:
        self.place = self.federation.directory
        self.alice, self.bob, self.carol = map(self.federation.home, ("alice", "bob", "carol"))

    def has(self, release: str) -> bool:
        """Return True if the federation runs this release or a later one."""
        return list(COMMITS).index(self.release) >= list(COMMITS).index(release)

    def run(self, home: Home) -> Home:
        """Start a node at an address that no test listens on, because the homes remember it."""
        return home.run(listen=[f"/ip4/127.39.68.{self.federation.homes.index(home) + 1}/tcp/0"])

    def lend(self, type_: str, *options: object) -> None:
        typed(self.alice, "lend", type_, "--to", "bob", *options)
        self.bob.wait_offered(type_)

    def lend_open(self, type_: str, *options: object) -> None:
        self.lend(type_, "--open", "--no-hosted", "--env", "LEDGER", *options)

    def start(self, label: str, type_: str, input_: object, **options: object) -> None:
        task = self.bob.call("task/submit", {"type": type_, "input": input_, "key": label, **options})
        self.tasks[label] = task["id"]

    def call(self, operation: str, label: str, **fields: object) -> dict[str, Any]:
        shared = {"shared": True} if label.startswith("shared") else {}
        return self.bob.call(operation, {"task": self.tasks[label], **shared, **fields})

    def wait(self, label: str, **wanted: object) -> None:
        """Wait until `task show` has these fields."""
        try:
            self.bob.wait_until(lambda _: wanted.items() <= self.call("task/show", label).items(), label, TURN_S)
        except AssertionError:
            raise AssertionError(f"{label} lacks {wanted}: {self.call('task/show', label)}") from None

    def wait_asked(self, label: str, text: str) -> str:
        """Wait until a task is suspended at this question, and return the question's ID."""

        def question() -> dict[str, Any]:
            return self.call("task/show", label).get("question") or {}

        self.bob.wait_until(lambda _: question().get("text") == text, f"{label} to ask {text}", TURN_S)
        self.wait(label, reason_code="waits_for_answer")
        return question()["id"]

    def answer(self, label: str, text: str, value: object) -> None:
        self.call("task/answer", label, id=self.wait_asked(label, text), value=value)


Part = Callable[[Scene], None]
PARTS: dict[Part, str] = {}


def since(release: str) -> Callable[[Part], Part]:
    """Register a kind of work, with the first release that has it."""

    def register(part: Part) -> Part:
        PARTS[part] = release
        return part

    return register


@since("0.1")
def memory(scene: Scene) -> None:
    scene.alice.put("plan", {"goal": "ship"})
    for home in scene.alice, scene.bob:
        home.put("note", f"by {home.name}")
    scene.carol.put("gone", 1)
    scene.carol.call("memory/remove", {"key": "gone"})


@since("0.1")
def decisions(scene: Scene) -> None:
    details = json.dumps({"kind": "task", "target": "before", "priority": "high"})
    typed(scene.bob, "propose", "PRIORITY_CHANGE", "--action", "set_priority", "--details", details, "--wait")


@since("0.2")
def counters(scene: Scene) -> None:
    for home in scene.alice, scene.bob:
        typed(home, "memory", "incr", "orders")


@since("0.2")
def tasks(scene: Scene) -> None:
    scene.bob.wait_offered("plain")
    for label, state in {"done": "DONE", "failed": "FAILED", "held-cancelled": "RUNNING"}.items():
        scene.start(label, "plain", label)
        scene.wait(label, state=state)
    scene.call("task/cancel", "held-cancelled")
    scene.wait("held-cancelled", state="CANCELLED")


@since("0.3")
def conversations(scene: Scene) -> None:
    program = shutil.copy(small_acp_agent.__file__, scene.place / "programs")
    scene.lend("small", "--mode", "acp", "--", sys.executable, program)
    options = "--repo", repository(scene.place / "shop", {"log": ""}), "--wait", "--apply"
    first = submit(scene.bob, "$ echo one >> log", "--type", "small", *options)
    scene.tasks["second turn"] = submit(scene.bob, "$ echo two >> log", "--continue", first["id"], *options)["id"]


@since("0.4")
def reviews(scene: Scene) -> None:
    scene.lend("api", "--works-on", repository(scene.place / "api", {"fields": "id\n"}), "--", "sh")
    for label in "accepted", "in review":
        script = f"echo {label} > '{label}'; git add -A; git commit -qm Own"
        task = submit(scene.bob, script, "--type", "api", "--wait")
        scene.tasks[label] = task["id"]
        if label == "accepted":
            typed(scene.alice, "review", "accept", task["review"]["id"], "--branch", "accepted")
            typed(scene.bob, "task", "wait", task["id"], "--review")


@since("0.7")
def requests(scene: Scene) -> None:
    request = {"project": "api", "text": "echo currency > requested", "approved": True}
    scene.tasks["request"] = scene.bob.call("project/request", request)["task"]
    typed(scene.bob, "task", "wait", scene.tasks["request"])


@since("0.5")
def bookings(scene: Scene) -> None:
    at = datetime.now(UTC) + timedelta(days=2)
    typed(scene.bob, "request", "plain", "--at", f"{at:%a} 9am UTC".lower(), "--for", "1h")


@since("0.6")
def blocks(scene: Scene) -> None:
    typed(scene.alice, "lent", "block", "carol")


@since("0.8")
def topics(scene: Scene) -> None:
    for number in 1, 2:
        scene.bob.call("messages/publish", {"topic": "orders", "value": number})


@since("0.9")
def steps(scene: Scene) -> None:
    scene.lend_open("durable", "--to", "@fleet", "--count", 2, "--", "durable:work")
    scene.start("order", "durable", ["order", "order"], subtask_depth=1)
    scene.start("concurrent", "durable", ["concurrent", "concurrent"])
    scene.answer("order", "Which colour?", "blue")
    for label in "order", "concurrent":
        scene.wait_asked(label, "Approve?")


@since("0.9")
def shared_tasks(scene: Scene) -> None:
    scene.start("shared-done", "plain", "shared-done", shared=True)
    scene.wait("shared-done", state="DONE")
    scene.start("shared-order", "durable", ["order", "shared-order"], subtask_depth=1, shared=True)
    scene.answer("shared-order", "Which colour?", "blue")
    scene.wait_asked("shared-order", "Approve?")


@since("0.10")
def histories(scene: Scene) -> None:
    for label in "sleep", "receive", "reserve":
        scene.start(label, "durable", [label, label])
    scene.call("task/send", "receive", name="note", value="first")
    scene.wait("sleep", reason_code="sleeping")
    scene.wait_asked("reserve", "Approve?")
    scene.bob.wait_until(lambda _: "receive/pay" in (scene.place / "ledger").read_text(), "the first message")
    scene.wait("receive", state="QUEUED")


@since("0.10")
def sessions(scene: Scene) -> None:
    """Leave a finished and a waiting turn in a session of an ordinary agent, and in one of a hosted agent."""
    scene.lend_open("hosted", "--hosted", "--", "durable:work")
    for type_ in "durable", "hosted":
        scene.start(f"{type_}-first", type_, ["remember", "first"], session="chat")
        scene.wait(f"{type_}-first", state="DONE")
        scene.start(f"{type_}-turn", type_, ["fallback", f"{type_}-turn"], session="chat")
        scene.wait_asked(f"{type_}-turn", "Approve?")


@since("0.11")
def checked_replays(scene: Scene) -> None:
    scene.lend_open("checked", "--", "checked:work")
    scene.lend_open("cautious", "--", "checked:cautious")
    scene.start("values", "checked", ["values", "values"])
    scene.start("warned", "checked", ["warned", "warned"])
    scene.start("stopped", "cautious", "stopped")
    scene.answer("values", "Which invoice?", {"id": "00000000-0000-0000-0000-000000000008", "total": "1.50"})
    for label in "warned", "stopped":
        scene.answer(label, "Which colour?", "blue")
    for label in "values", "warned":
        scene.wait_asked(label, "Approve?")
    scene.wait("stopped", state="FAILED")


@since("0.12")
def revisions_and_files(scene: Scene) -> None:
    scene.lend_open("revised", "--to", "@fleet", "--", "revised:work")
    scene.lend_open("revised-hosted", "--hosted", "--", "revised:work")
    (upload := scene.place / "upload").mkdir()
    (upload / "note").write_text("fragile")
    with zenmesh.connect(scene.bob.directory) as node:
        for label, type_ in {
            "upload": "revised",
            "hosted-upload": "revised-hosted",
            "shared-upload": "revised",
        }.items():
            task = node.submit(type_, Change(label=label), key=label, dir=upload, shared=label.startswith("shared"))
            scene.tasks[label] = task.id
            scene.wait_asked(label, "Approve?")
    shutil.rmtree(upload)


@since("0.3")
def saved_progress(scene: Scene) -> None:
    scene.lend_open("saving", "--mode", "lines", "--", sys.executable, scene.place / "programs/saving.py")
    scene.start("saving", "saving", None)
    scene.wait("saving", note="paid")


@since("0.4")
def plans(scene: Scene) -> None:
    plan = scene.place / "shop/notes.toml"
    steps = {"first": "first", "second": "held-second", "third": "third"}
    tables = {
        name: {"type": "plain", "needs": list(steps)[:number], "text": f"plan-{text}"}
        for number, (name, text) in enumerate(steps.items())
    }
    plan.write_text(tomlkit.dumps({"steps": tables}))
    typed(scene.bob, "plan", "run", plan)

    def states() -> list[str]:
        return [step["state"] for step in scene.bob.call("plan/show", {"name": "notes"})["steps"]]

    scene.bob.wait_until(lambda _: states()[:2] == ["DONE", "RUNNING"], "the second step", TURN_S)


@since("0.2")
def running_tasks(scene: Scene) -> None:
    """Occupy the remaining agents, and queue a task. `held-kept` finishes after Bob has stopped."""
    for label in "held-kept", "held-running":
        scene.start(label, "plain", label)
        scene.wait(label, state="RUNNING")
    scene.start("queued", "plain", "queued")


@since("0.5")
def backups(scene: Scene) -> None:
    bob, spare = scene.bob, scene.federation.home("spare")
    made = typed(spare, "init", "--swarm", "bob", "--project", "demo", "--backup-of", bob.invite(), "--json")
    scene.run(spare)
    typed(bob, "backup", "add", made.json["request"])
    peer = spare.wait_ready(TURN_S)["peer_id"]
    ended = {row["id"] for row in bob.call("task/list")["tasks"] if row["ended_ms"]}
    spare.wait_until(
        lambda _: {row["id"] for row in spare.call("task/list")["tasks"]} == ended, "the archive", TURN_S
    )
    bob.wait_until(lambda status: status["backups"].get(peer, {}).get("changes") == 0, "the copy", TURN_S)


def _form(scene: Scene) -> None:
    """Start three voters, with a few settings that are not the defaults."""
    homes = scene.alice, scene.bob, scene.carol
    write_secret(scene.place / "secret", new_secret())
    for home in homes:
        typed(home, "init", "--swarm", home.name, "--project", "demo")
        file = home.directory / "config.toml"
        config = tomlkit.parse(file.read_text()).unwrap()
        config["voting"]["rules"] = {"set_priority": "approve"}
        if scene.has("0.9"):
            config["secret_file"] = str(scene.place / "secret")  # shared tasks require a fleet
        if scene.has("0.12"):
            config["shared"] = False
        if home is scene.alice and scene.has("0.2"):
            pool = {"type": "plain", "count": 2 + scene.has("0.4"), "tags": ["quick"], "environment": ["LEDGER"]}
            pool["lend_to"] = ["bob", "@fleet"] if scene.has("0.9") else ["bob"]
            config["agents"] = [{**pool, "command": ["sh", str(scene.place / "programs/plain.sh")]}]
        file.write_text(tomlkit.dumps(config))
    typed(scene.alice, "federation", "create", "--name", "frozen")
    scene.run(scene.alice).wait_ready(TURN_S)
    for home in homes[1:]:
        typed(home, "join", scene.alice.invite())
        scene.run(home).wait_ready(TURN_S)
    for home in homes:
        home.wait_until(lambda status: len(status["members"]) == 3 and all_vote(status), "three voters", TURN_S)


def _stop(scene: Scene) -> dict[str, Any]:
    """Stop Bob and his backup, and kill the others. Return what the release has reported."""
    alice, bob, carol, *spare = scene.federation.homes
    agree([alice, bob, carol], TURN_S)
    status = bob.status()
    reported = {
        "federation_id": status["federation_id"],
        "members": {row["swarm"]: row["swarm_id"] for row in status["members"]},
        "decisions": bob.decisions(),
        "tasks": scene.tasks,
        "rows": bob.call("task/list")["tasks"] if scene.tasks else [],
    }
    for home in (*spare, bob):
        assert home.stop() == 0
    if scene.has("0.3"):  # a lender of 0.2 stored no results
        (journal,) = alice.directory.glob("state/journal-*")
        size = journal.stat().st_size
        (scene.place / "ledger.held-kept").touch()
        alice.wait_until(lambda _: b'"held-kept"' in journal.read_bytes()[size:], "a stored result that Bob lacks")
    for home in carol, alice:
        home.kill()
    return {**reported, "stopped_s": int(time.time())}


def _prune_worker_releases(scene: Scene) -> None:
    """Remove this checkout from the workers' releases. They have copied it because it is an editable install."""
    for file in scene.alice.directory.glob("agents/.private/releases/*/release.json"):
        manifest = json.loads(file.read_text())
        for name in "directories", "entries":
            manifest[name] = [path for path in manifest[name] if Path(path).is_relative_to(scene.place)]
        file.write_text(json.dumps({**manifest, "names": [], "origins": []}))
        files = file.with_name("files")
        (files / scene.place.relative_to("/")).rename(file.with_name("kept"))
        shutil.rmtree(files)
        os.renames(file.with_name("kept"), files / scene.place.relative_to("/"))


def _pack(place: Path, archive: Path, private: list[str]) -> None:
    """Write the archive, unless a file contains one of the `private` strings."""

    def portable(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if _NOT_KEPT.search(member.name):
            return None
        content = (place / member.name).read_bytes() if member.isfile() else member.linkname.encode()
        found = [text for text in private if text.encode() in content or text in member.name]
        assert not found, f"{member.name} contains {found}"
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    with tarfile.open(archive, "w:gz") as files:
        for path in sorted(place.iterdir()):
            files.add(path, path.name, filter=portable)


def freeze(release: str) -> None:
    """Install a release from git's history, let it work, and archive its homes."""
    private = [str(earlier.ROOT), sys.prefix, f"{Path.home()}/"]
    place = FROZEN_AT / release
    shutil.rmtree(place, ignore_errors=True)
    programs = shutil.copytree(FROZEN / "programs", place / "programs")
    packages = earlier.build(FROZEN_AT / "releases" / COMMITS[release], COMMITS[release]).packages
    os.environ.clear()
    os.environ.update(PATH=os.defpath, HOME=str(FROZEN_AT / "user"), USER="user", LEDGER=str(place / "ledger"))
    with Federation(place, earlier.Earlier(packages, programs).launch) as federation:
        scene = Scene(release, federation)
        _form(scene)
        parts = [part for part, first in PARTS.items() if scene.has(first)]
        for part in parts:
            part(scene)
        reported = {"parts": [part.__name__ for part in parts], **_stop(scene)}
    (place / "reported.json").write_text(json.dumps(reported, indent=1))
    _prune_worker_releases(scene)
    # `lend` has put the release's own packages on the workers' search path.
    rewrite_paths(place, {str(packages): str(programs)} | {path: name for name, path in placeholders().items()})
    _pack(place, FROZEN / f"{release}.tar.gz", private)


if __name__ == "__main__":
    freeze(sys.argv[1])
