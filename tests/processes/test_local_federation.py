"""A Python program starts real nodes, lends functions on them, deploys edits, and leaves no process behind."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

import zenmesh
from tests.support.documents import documents
from tests.support.processes import patiently
from zenmesh.common import launch

WORKERS = """
import os, pathlib, time
import release

print("imported")

def version(task):
    while task.input and not os.path.exists(task.input):
        task.progress(0.5)
        time.sleep(0.01)
    return release.NAME

def visible(task):
    return sorted(path.name for path in pathlib.Path(__file__).parent.rglob("*") if path.is_file())
"""


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "project").mkdir()
    (directory / "workers.py").write_text(WORKERS)
    (directory / "release.py").write_text("NAME = 'v1'")
    monkeypatch.syspath_prepend(directory)
    monkeypatch.chdir(directory)
    return directory


@pytest.fixture(scope="module")
def mesh() -> Iterator[zenmesh.LocalFederation]:
    with zenmesh.LocalFederation("search", "shop") as running:
        yield running


def run_cli(*arguments: object) -> str:
    command = launch.command("frontends.cli", *map(str, arguments))
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=True).stdout


def processes_with(variable: str) -> list[str]:
    found = []
    for file in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            found += [file.parent.name] * (variable.encode() in file.read_bytes())
    return found


@pytest.mark.smoke
def test_the_guides_program_runs_without_bubblewrap(tmp_path: Path) -> None:
    (guide,) = (one for one in documents() if one.name == "docs/guides/local-federation.md")
    for name, block in zip(("workers.py", "app.py"), guide.blocks(), strict=False):
        (tmp_path / name).write_text(block.text)
    (tmp_path / "mesh.py").write_text("raise SystemExit('a module of the user shadowed one of zenmesh')")
    environment = {**os.environ, "PATH": str(tmp_path)}
    ran = subprocess.run([sys.executable, "app.py"], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert (ran.stdout, ran.stderr) == ("sales rose in 2026\n", "")


def test_an_unknown_swarm_name_lists_the_swarms(mesh: zenmesh.LocalFederation) -> None:
    with pytest.raises(KeyError, match="no swarm 'shops'; available swarms: search, shop"):
        mesh["shops"]


def test_edited_code_runs_after_the_current_task(mesh: zenmesh.LocalFederation, project: Path) -> None:
    search, shop = mesh.nodes
    assert "code_changed" not in search.lend("version", "workers:version")
    running = shop.submit("version", str(project / "finish"))
    assert any(running.refresh() and running.info["progress"] for _ in patiently(60))
    assert "code_changed" not in search.lend("version", "workers:version")

    (project / "release.py").write_text("NAME = 'v2'")
    assert search.lend("version", "workers:version")["code_changed"] == ["version"]
    queued = shop.submit("version")
    (project / "finish").touch()
    assert (running.result(60), queued.result(60)) == ("v1", "v2")
    old, new = (task.refresh()["attempts"][-1]["release"] for task in (running, queued))
    assert old != new == search.agents()["pools"][0]["release"]

    (project / "release.py").write_text("NAME = 'v3'")
    assert "the code of version has changed" in run_cli("reload", "--home", mesh.directory / "search")
    assert shop.submit("version").result(60) == "v3"
    search.stop_lending("version")
    assert "version" not in [pool["type"] for pool in search.agents()["pools"]]


def test_a_release_that_fails_to_start_changes_nothing(mesh: zenmesh.LocalFederation, project: Path) -> None:
    search, shop = mesh.nodes
    for type_ in ("idle", "other"):
        search.lend(type_, "workers:version")
    (project / "release.py").write_text("NAME = 'v2'")
    assert search.lend("idle")["code_changed"] == ["idle"]

    (project / "release.py").write_text("raise ValueError('broken')")
    config = (mesh.directory / "search/config.toml").read_text()
    for deploy in (lambda: search.call("agents/reload"), lambda: search.lend("idle", count=3)):
        with pytest.raises(zenmesh.UsageError, match="ValueError: broken"):
            deploy()
    assert (mesh.directory / "search/config.toml").read_text() == config
    search.lend("idle", to="shop")  # broken code does not prevent a change of borrowers
    assert [shop.submit(type_).result(60) for type_ in ("idle", "other")] == ["v2", "v1"]
    for type_ in ("idle", "other"):
        search.stop_lending(type_)
    releases = mesh.directory / "search/agents/.private/releases"
    assert any(set(os.listdir(releases)) == {"current.json", "checked.json"} for _ in patiently(60))


def test_a_worker_that_hangs_at_import_does_not_delay_its_fix(mesh: zenmesh.LocalFederation, project: Path) -> None:
    search, shop = mesh.nodes
    search.lend("hanging", "workers:version")
    (project / "release.py").write_text(f"import signal\nopen({str(project / 'hangs')!r}, 'w')\nsignal.pause()")
    with ThreadPoolExecutor() as threads:
        first = threads.submit(run_cli, "reload", "--home", mesh.directory / "search")
        assert any((project / "hangs").exists() for _ in patiently(60))
        assert shop.submit("hanging").result(60) == "v1"
        (project / "release.py").write_text("NAME = 'v2'")
        assert search.lend("hanging")["code_changed"] == ["hanging"]
        assert "another reload" in first.exception().output
    assert shop.submit("hanging").result(60) == "v2"
    search.stop_lending("hanging")


@pytest.mark.sandbox
def test_cli_exposes_only_code_to_a_closed_function(mesh: zenmesh.LocalFederation, project: Path) -> None:
    for name in (".env", "notes.txt", "data/orders.csv", "app/__init__.py", "app/prompt.txt", "app/prod.env"):
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).touch()
    (project / "clean").mkdir()
    (project / "clean/__init__.py").touch()
    output = run_cli("lend", "visible", "workers:visible", "--home", mesh.directory / "shop")
    (project / "clean/.env").write_text("KEY=added after the package was checked")
    assert f"type visible can read the Python modules and packages in {project}" in output
    assert f"agents cannot read {project / '.env'}" in output
    visible = mesh["shop"].submit("visible").result(60)
    assert visible == ["__init__.py", "__init__.py", "prompt.txt", "release.py", "workers.py"]
    mesh["shop"].stop_lending("visible")


@pytest.mark.parametrize(
    ("worker", "message"),
    [
        ("missing:work", "No module named 'missing'"),
        ("workers:missing", "has no attribute 'missing'"),
        ("workers.py:version", "instead of a file name: workers:version"),
        ("unguarded:work", "if __name__"),
        (lambda task: 1, "at the top level of a module"),
    ],
)
def test_a_function_that_cannot_be_imported_is_not_lent(
    mesh: zenmesh.LocalFederation, project: Path, worker: str, message: str
) -> None:
    (project / "unguarded.py").write_text("import zenmesh\nzenmesh.LocalFederation('again').start()")
    with pytest.raises(zenmesh.UsageError, match=message):
        mesh["search"].lend("broken", worker)
    assert "broken" not in (mesh.directory / "search/config.toml").read_text()


@pytest.mark.parametrize("decorator", ["", "@agent(concurrency=3)"])
def test_a_new_worker_is_imported_only_once(mesh: zenmesh.LocalFederation, project: Path, decorator: str) -> None:
    name, imports = f"counted{len(decorator)}", project / f"imports{len(decorator)}"
    (project / f"{name}.py").write_text(
        f"import os\nfrom zenmesh.agent import agent\n"
        f"print(os.getpid(), file=open({str(imports)!r}, 'a'), flush=True)\n"
        f"{decorator}\nasync def work(task): return os.getpid()"
    )
    mesh["search"].lend(name, f"{name}:work")
    assert [str(mesh["shop"].submit(name).result(60))] == imports.read_text().split()
    mesh["search"].stop_lending(name)


def test_an_invalid_argument_of_lend_is_named_as_in_python(mesh: zenmesh.LocalFederation, project: Path) -> None:
    with pytest.raises(zenmesh.UsageError, match=r"^concurrency: "):
        mesh["search"].lend("none", "workers:version", concurrency=0)


def test_lend_warns_about_a_variable_that_was_set_after_the_start(
    mesh: zenmesh.LocalFederation, project: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("LATE_KEY", "value")
    mesh["search"].lend("late", "workers:version", env=["LATE_KEY", "PATH"])
    mesh["search"].stop_lending("late")
    assert ["LATE_KEY" in message for message in caplog.messages] == [True]


def test_a_notebook_function_and_a_remote_node_are_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    cell = "import zenmesh\ndef work(task): pass\nzenmesh.connect().lend('work', work)"
    assert (
        "defined in a notebook" in subprocess.run([sys.executable, "-c", cell], capture_output=True, text=True).stderr
    )
    (script := tmp_path / "app.v2.py").write_text(cell)
    assert "has no other dots" in subprocess.run([sys.executable, script], capture_output=True, text=True).stderr
    monkeypatch.setenv("ZENMESH_SOCKET", str(tmp_path / "task.sock"))
    with pytest.raises(zenmesh.UsageError, match="connected to a local node"):
        zenmesh.connect().lend("work", "workers:version")


async def test_a_directory_keeps_memory_and_pools(project: Path, tmp_path: Path) -> None:
    state = tmp_path / "state"
    async with zenmesh.LocalFederation("one", "two", directory=state) as first:
        await first["one"].lend("version", "workers:version")
        await first["one"].memory.put("kept", 7)
        (project / "release.py").write_text("NAME = 'edited, but not deployed'")
        with pytest.raises(zenmesh.Busy, match="already running"):
            zenmesh.LocalFederation("one", "two", directory=state).start()
    with pytest.raises(zenmesh.UsageError, match="contains the swarms one, two"):
        zenmesh.LocalFederation("one", directory=state).start()
    with pytest.raises(zenmesh.UsageError, match="not empty"):
        zenmesh.LocalFederation("one", directory=project).start()
    with zenmesh.LocalFederation("two", "one", directory=state) as second:
        assert second["two"].memory.get("kept") == 7
        assert second["two"].submit("version").result(60) == "v1"


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGKILL])
def test_no_process_outlives_the_program(project: Path, tmp_path: Path, how: signal.Signals) -> None:
    (project / "app.py").write_text(
        "import signal, zenmesh\n"
        "def work(task): signal.pause()\n"
        "if __name__ == '__main__':\n"
        "    signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "    with zenmesh.LocalFederation('one') as mesh:\n"
        "        mesh['one'].lend('work', work, env='TEST_RUN')\n"
        "        task = mesh['one'].submit('work')\n"
        "        print(mesh.directory, flush=True)\n"
        "        task.result()\n"
    )
    environment = {**os.environ, "TEST_RUN": str(tmp_path)}
    with subprocess.Popen([sys.executable, "app.py"], env=environment, stdout=subprocess.PIPE, text=True) as program:
        directory = Path(program.stdout.readline().strip())
        started = processes_with(f"TEST_RUN={tmp_path}")
        program.send_signal(how)
    assert len(started) >= 4  # the program, the helper, the node and the agent
    assert any(not processes_with(f"TEST_RUN={tmp_path}") for _ in patiently(60))
    assert not directory.exists()


def test_a_started_node_joins_with_a_ticket_and_runs_until_stopped(project: Path, tmp_path: Path, caplog) -> None:
    home, options = tmp_path / "home", {"swarm": "server", "listen": "/ip4/127.0.0.1/tcp/0", "mdns": False}
    with zenmesh.LocalFederation("shop") as mesh:
        try:
            with pytest.raises(zenmesh.UsageError, match="ticket"):
                zenmesh.start_node(home, ticket="mistyped", **options)
            for config in ({"voting": {"default": "maybe"}}, {"mdns": True}, {"agents": []}, {"votng": {}}):
                with pytest.raises(zenmesh.ZenmeshError, match=next(iter(config))):
                    zenmesh.start_node(home, config=config, **options)
            assert not home.exists()
            options["config"] = {"voting": {"default": "approve"}}
            with zenmesh.start_node(home, ticket=mesh["shop"].call("invite")["ticket"], **options) as node:
                node.lend("version", "workers:version", closed=False, to="shop", hosted=False)
                pid = node.status()["pid"]
            assert any(mesh["shop"].agents()["offers"] for _ in patiently(60))
            assert mesh["shop"].submit("version", to="server").result(60) == "v1"
            edited = {"limits": {"max_links": 77}}
            for config, is_new in (options["config"], False), (edited, True), (edited, True):
                caplog.clear()
                with zenmesh.start_node(home, **options | {"config": config}) as node:
                    assert (node.status()["pid"], "stop_node()" in caplog.text) == (pid, is_new)
                assert "no effect" not in caplog.text
            file = home / "config.toml"
            file.write_text(file.read_text().replace("/127.0.0.1/", "/127.0.0.2/"))
            zenmesh.start_node(home, listen="/ip4/127.0.0.2/tcp/0").close()
            assert "no effect" in caplog.text
            saved = tomllib.loads((home / "config.toml").read_text())
            assert (saved["voting"]["default"], saved["limits"]["max_links"]) == ("approve", 77)
        finally:
            stopped = home.exists() and zenmesh.stop_node(home)
    assert stopped
