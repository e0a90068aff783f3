"""Every command has help, `--json` and a schema. Only `run` imports heavy modules."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from typer.main import get_command

from bootstrap.version import VERSION
from frontends.cli.main import COMMANDS, GROUPS, build, function_of
from frontends.cli.option_groups import OPTION_GROUPS
from mesh.protocol.commands import FailureKind
from mesh.protocol.lifecycle import Lifecycle
from tests.support.commands import SCHEMAS, Machine, command, machine, schema

# Prints the heavy modules that each command line has imported so far.
WATCH = """
import contextlib, io, json, sys
from frontends.cli.main import main
for line in json.loads(sys.argv[1]):
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        main(line)
    imported = {name.partition(".")[0] for name in sys.modules}
    print(json.dumps([line, sorted(imported & {"libp2p", "trio", "multiaddr"})]))
"""


@pytest.mark.matrix
@pytest.mark.parametrize("path", COMMANDS)
def test_every_command_has_help_json_and_a_schema(path: str) -> None:
    ran = command(*path.split(), "--help")
    assert ran.code == 0
    assert f"zenmesh {path}" in ran.out
    assert (function_of(path).__doc__ or "").split(".")[0].split(":")[0].split(";")[0] in " ".join(ran.out.split())
    assert "--json" in ran.out
    assert not re.search(r"x[<>]=|\[(default|required)", ran.out)
    assert schema(path.replace(" ", "-"))["title"].startswith(f"zenmesh {path}")

    # Each option is listed once, and many options are listed in groups.
    parser = get_command(build([path]))
    for name in path.split():
        parser = parser.commands[name]
    options = [one for one in parser.params if one.param_type_name == "option" and not one.hidden]
    lists = ran.out.partition("ptions:\n")[2]
    shown = re.findall(r"^  (?:-\w, )?(--[\w-]+)", lists, re.MULTILINE)
    assert sorted(shown) == sorted(["--help", *(one.opts[0] for one in options)])
    assert len(options) <= 16 or path in OPTION_GROUPS, "add a row to frontends/cli/option_groups.py"


@pytest.mark.parametrize("path", ["", *GROUPS])
def test_command_list_has_a_full_sentence_for_each_command(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    told = listed_commands("help", *path.split(), "--all")
    assert told
    assert [line for line in told if not line.endswith(".") or line.endswith("...")] == []


def listed_commands(*arguments: str) -> list[str]:
    """Return the lines of a help text that name commands."""
    sections = command(*arguments).out.split("\n\n")
    lists = [one.splitlines() for one in sections if ":\n" in one and not one.startswith("Options:")]
    return [line for lines in lists for line in lines[1:]]


def test_top_level_help_lists_few_commands_and_points_to_the_rest() -> None:
    names = [line.split()[0] for line in listed_commands("--help")]
    assert len(names) <= 23
    assert {"up", "invite", "lend", "chat", "review", "plan", "session", "a2a", "mcp"} <= set(names)
    assert "`zenmesh help --all`" in command("--help").out


def test_help_for_help_shows_the_top_level_help() -> None:
    ran = command("help", "help")
    assert (ran.code, ran.out) == (0, command("--help").out)


@pytest.mark.parametrize(
    ("path", "row"),
    [
        ("demo", "--swarms N The number of swarms. From 2 to 16. Default: 3."),
        ("chat", "--max-usd N Limit each task's spending to N dollars. --"),
        ("init", "--swarm NAME The name of this swarm. Required."),
    ],
)
def test_help_gives_defaults_and_narrow_ranges_in_sentences(path: str, row: str) -> None:
    assert row in " ".join(command(path, "--help").out.split())


@pytest.mark.parametrize(
    ("path", "for_any_agent", "for_coding_agents"),
    [
        ("lend", "--to --concurrency --key-file --home", "--preset --works-on --index"),
        ("task submit", "--input --key --shared --json", "--repo --apply --pr --check --continue"),
    ],
)
def test_options_for_coding_agents_come_last(path: str, for_any_agent: str, for_coding_agents: str) -> None:
    general, _, coding = command(*path.split(), "--help").out.partition("\nCoding agents, ")
    assert set(for_any_agent.split()) <= set(re.findall(r"^  (--[\w-]+)", general, re.MULTILINE))
    assert set(for_coding_agents.split()) <= set(re.findall(r"^  (--[\w-]+)", coding, re.MULTILINE))
    assert all(title.startswith("Coding agents, ") for title in re.findall(r"^\S.*", coding, re.MULTILINE)[1:])


@pytest.mark.parametrize("line", ["help --all", "--help --all", "--all -h"])
def test_help_with_all_lists_every_command_once_and_the_daily_ones_first(line: str) -> None:
    names = [row.split()[0] for row in listed_commands(*line.split())]
    assert sorted(names) == sorted({path.split()[0] for path in COMMANDS})
    assert names.index("up") < names.index("task") < names.index("init") < names.index("chaos")


def test_arguments_are_shown_by_their_names() -> None:
    told = {path: command(*path.split(), "--help").out for path in ("vote", "memory list", "takeover submit")}
    assert "Usage: zenmesh vote [OPTIONS] ID CHOICE\n" in told["vote"]
    assert "\n  ID      The proposal ID, or a prefix of it.\n" in told["vote"]
    assert "Usage: zenmesh memory list [OPTIONS] [PREFIX]\n" in told["memory list"]
    assert "Usage: zenmesh takeover submit [OPTIONS] SIGNED…\n" in told["takeover submit"]


def test_every_schema_belongs_to_a_command() -> None:
    names = {path.name.removesuffix(".json") for path in SCHEMAS.iterdir()}
    assert names == {path.replace(" ", "-") for path in COMMANDS} | {"error"}


def test_rows_of_peers_are_published_once() -> None:
    assert schema("status")["properties"]["peers"] == schema("peers")["properties"]["peers"]


def test_published_schemas_refer_only_to_existing_names() -> None:
    assert schema("status")["properties"]["lifecycle"]["enum"] == sorted(state.value for state in Lifecycle)


@pytest.mark.long
def test_only_the_run_command_imports_libp2p(tmp_path: Path) -> None:
    """Run many commands in one new interpreter, with no node running, and watch their imports."""
    home = ["--home", str(machine(tmp_path, "alpha").home.path)]
    archive = str(tmp_path / "alpha.tar")
    lines = [
        ["--help"],
        ["run", "--help"],
        ["version"],
        ["init", "--swarm", "beta", "--project", "demo", "--home", str(tmp_path / "beta")],
        ["join", "--lan", *home],
        ["federation", "create", "--name", "acme", *home],
        ["federation", "genesis", *home],
        ["federation", "admit", "beta", *home],
        ["invite", *home],
        ["status", *home],
        ["peers", *home],
        ["memory", "put", "k", "1", *home],
        ["memory", "get", "k", *home],
        ["memory", "list", *home],
        ["memory", "rm", "k", *home],
        ["members", *home],
        ["propose", "PRIORITY_CHANGE", "--action", "set_priority", "--details", "{}", *home],
        ["proposals", *home],
        ["vote", "0a", "approve", *home],
        ["decisions", *home],
        ["decisions", "--id", "0a", *home],
        ["verify", archive, "--genesis", str(Path(home[1]) / "genesis")],
        ["federation", "expel", "beta", "--reason", "r", *home],
        ["federation", "reinstate", "beta", "--reason", "r", *home],
        ["leave", *home],
        ["recover", "--new-term", *home],
        ["home", "export", archive, *home],
        ["home", "restore", archive, "--home", str(tmp_path / "back")],
        ["chaos", "list"],
        ["chaos", "run", "happy-path", "--for", "1s", "--trace", str(tmp_path / "page.html")],
        ["chaos", "fuzz", "--seeds", "1", "--for", "1s", "--jobs", "1"],
        ["statsu"],
    ]
    done = subprocess.run(
        [sys.executable, "-c", WATCH, json.dumps(lines)], capture_output=True, text=True, check=True, timeout=60
    )
    seen = [json.loads(line) for line in done.stdout.splitlines()]
    assert [line for line, _ in seen] == lines
    assert [(line, modules) for line, modules in seen if modules] == []


def imported_by(*arguments: str) -> set[str]:
    """Run a command in a new interpreter, and return the names of all modules that it loaded."""
    watch = "import sys; from frontends.cli.main import main; main(sys.argv[1:]); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", watch, *arguments], capture_output=True, text=True, timeout=60)
    return set(done.stdout.split())


@pytest.mark.long
@pytest.mark.parametrize("line", ["version", "status", "peers", "memory get k", "members", "proposals"])
def test_short_command_imports_few_modules(tmp_path: Path, line: str) -> None:
    home = machine(tmp_path, "alpha").home.path
    modules = imported_by(*line.split(), *([] if line == "version" else ["--home", str(home)]))
    assert "frontends.cli.main" in modules
    assert not modules & {"pydantic", "consensus", "mesh.storage.store", "frontends.cli.chaos.scenarios"}
    assert not modules & {"bootstrap.home.home", "bootstrap.home.config"}


@pytest.mark.long
def test_submitting_a_task_loads_no_pydantic(tmp_path: Path) -> None:
    line = "task submit --type=coder --text=work --repo=. --exclude=a --apply"
    modules = imported_by(*line.split(), "--home", str(tmp_path))
    assert modules & {"frontends.cli.work.tasks", "pydantic"} == {"frontends.cli.work.tasks"}
    assert not modules & {"mesh.protocol.commands", "zenmesh.results", "zenmesh.plans.plan"}


@pytest.mark.long
def test_chat_imports_only_what_its_prompt_needs() -> None:
    watch = "import sys, frontends.coding.cli.chat, frontends.coding.chat.app; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", watch], capture_output=True, text=True, check=True).stdout.split()
    assert {*modules}.isdisjoint({"markdown_it", "mesh.protocol", "zenmesh.results", "zenmesh.files.borrower.patch"})


def test_the_version_is_that_of_the_package() -> None:
    with (Path(__file__).parents[3] / "pyproject.toml").open("rb") as file:
        assert tomllib.load(file)["project"]["version"] == VERSION


@pytest.mark.long
def test_every_way_of_requesting_the_version_works() -> None:
    for told in ([], ["--json"]):
        assert command("--version", *told) == command("version", *told)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_shell_can_ask_for_its_completion(shell: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("_ZENMESH_COMPLETE", f"source_{shell}")
    ran = command()
    assert ran.code == 0
    assert f"_ZENMESH_COMPLETE=complete_{shell}" in ran.out


@pytest.mark.long
def test_the_completion_script_is_shown_to_the_shell_that_asks() -> None:
    line = f"{shlex.quote(sys.executable)} -m frontends.cli --show-completion; exit $?"
    done = subprocess.run(["bash", "-c", line], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "complete -o default -F _zenmesh_completion zenmesh" in done.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("zenmesh mem", {"memory", "members"}),
        ("zenmesh memory ", {"put", "get", "list", "rm", "add", "discard", "incr"}),
        ("zenmesh federation c", {"create"}),
        ("zenmesh run --log-format ", {"text", "json"}),
        ("zenmesh status --j", {"--json"}),
    ],
    ids=lambda value: value if isinstance(value, str) else None,
)
def test_completion_knows_commands_and_options(typed: str, offered: set[str]) -> None:
    environment = {"_ZENMESH_COMPLETE": "complete_bash", "COMP_WORDS": typed, "COMP_CWORD": str(typed.count(" "))}
    done = subprocess.run(
        [sys.executable, "-m", "frontends.cli"],
        env={**os.environ, **environment},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert set(done.stdout.split()) == offered


def test_home_path_of_any_length_works(tmp_path: Path) -> None:
    """A Unix socket's path is short; the home's may be long."""
    deep = tmp_path.joinpath(*["d" * 40] * 4)
    deep.mkdir(parents=True)
    assert "zenmesh up" in machine(deep, "alpha")("status").error(3)


@pytest.mark.long
@pytest.mark.parametrize("encoding", ["ascii", "utf-8", "latin-1"])
def test_unencodable_output_is_not_an_error(tmp_path: Path, encoding: str) -> None:
    """A path with non-text bytes gives one error line, or one JSON object with `--json`, in any terminal encoding."""
    strange = os.fsencode(tmp_path) + b"/h\xff\xc3\xbc"
    for options in (["--json"], []):
        done = subprocess.run(
            [sys.executable, "-m", "frontends.cli", "status", "--home", strange, *options],
            env={**os.environ, "PYTHONIOENCODING": encoding},
            capture_output=True,
            timeout=60,
        )
        assert done.returncode == FailureKind.USAGE
        assert (len(done.stdout.splitlines()), len(done.stderr.splitlines())) == ((1, 0) if options else (0, 1))
        if options:
            assert "h\udcffü" in json.loads(done.stdout)["error"]["message"]


def test_home_may_be_a_symlink(tmp_path: Path) -> None:
    made = machine(tmp_path, "alpha")
    (tmp_path / "link").symlink_to(made.home.path)
    ran = command("federation", "create", "--name", "acme", "--home", str(tmp_path / "link"), "--json")
    assert ran.json["home"] == str(made.home.path)
    assert Machine(made.home)("federation", "genesis").code == 0
