"""Generates a `.zenmesh.toml` for a project. Settings that are only guesses are commented out."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from frontends.coding.cli.project.containers import Container, container_in
from frontends.coding.cli.project.managers import WORD, Directory, Manager, managers_in
from zenmesh.coding.project.needs import HOST, MAX_NEEDS, are_names
from zenmesh.errors import UsageError

MAX_PARTS = 12  # the maximum number of package managers in one project

_NO_PART = re.compile(r"(docs?|examples?|samples?|tests?|fixtures|bench(es|marks?)?|fuzz|vendor|node_modules|venv)")
_DOWNLOAD = re.compile(  # package and index URLs in lock files, but not funding URLs
    r"""(?:\b(?:registry|url|git) ?= ?|"resolved": |^  resolved |^  remote: |tarball: |RegistryServer: |index-url |"""
    r"""\bgit\+)"?https?://([a-z0-9][a-z0-9.:-]*)(?![^/"\s])""",
    re.MULTILINE,
)
_FROM_GIT = re.compile(  # a git dependency; the sandbox fetches SSH URLs over HTTPS
    r"""(?:\bgit\+|\bgit ?= ?["'])https?://(?:[\w.-]+@)?([a-z0-9][a-z0-9.:-]*)/"""
    r"""|(?:ssh://|["'])git@([a-z0-9][a-z0-9.-]*)(?:/|:(?!\d+/))"""
)
_OWN_PAGES = re.compile(r'^\[project\.urls][^[]*|"repository": *("[^"]*"|{[^}]*})|^repository *=.*', re.MULTILINE)
_SERVICES = {  # keyed by the client libraries that a lock file may list
    r"psycopg2?(-binary)?|asyncpg|pg|pgx|tokio-postgres|postgresql": """\
[services.db]
command = '''
test -e "$SERVICE_DATA/PG_VERSION" || initdb -A trust -D "$SERVICE_DATA"
postgres -D "$SERVICE_DATA" -k /tmp -c fsync=off
'''
ready = 'pg_isready -h 127.0.0.1'""",
    r"redis|ioredis|go-redis": """\
[services.cache]
command = 'redis-server --dir "$SERVICE_DATA"'
ready = 'redis-cli ping | grep PONG'""",
}


class Proposal(NamedTuple):
    """A generated `.zenmesh.toml`: its text, and what a sandbox needs in order to run its commands."""

    text: str
    files: list[str]  # the files it was generated from
    tools: list[str]  # empty with an image, which provides its own
    hosts: list[str]
    image: str  # the image that the dev container uses or is based on


class _Part(NamedTuple):
    directory: str  # "." for the project root
    manager: Manager

    @property
    def file(self) -> str:
        return str(Path(self.directory, self.manager.file))

    def there(self, command: str) -> str:
        return command if self.directory == "." else f"(cd {self.directory} && {command})"


def propose(top: Path, on_image: bool = False) -> Proposal:
    """Generate settings for the project in `top`, optionally using its dev container.

    Raises OSError and UsageError.
    """
    here, parts = Directory(top), list(_parts(top))[:MAX_PARTS]
    container = container_in(here)
    if on_image and not container.image:
        raise UsageError(f"--image: {'; '.join(container.missing) or f'{top} has no devcontainer.json'}")
    setups = [*container.commands * on_image, *(part.there(part.manager.setup) for part in parts)]
    checks = [part.there(part.manager.check) for part in parts if part.manager.check]
    tools = list(dict.fromkeys(tool for part in parts for tool in part.manager.tools))
    if not checks and re.search(r"^test *:", here.text("Makefile"), re.MULTILINE):
        checks, tools = ["make test"], [*tools, "make"]
    hosts = list(dict.fromkeys(host for part in parts for host in _hosts(here, part)))[:MAX_NEEDS]
    env = {name: value for name, value in container.env.items() if on_image or "/" not in value}
    if "uv" in tools and here.has(".python-version"):  # otherwise uv downloads that version from GitHub
        env = {"UV_PYTHON": "python3", **env}
    blocks = [
        _setting(
            "setup", list(dict.fromkeys(setups)), "Installs the dependencies before the agent starts.", "make deps"
        ),
        _setting("check", checks, "Must pass after the agent finishes.", "make test"),
        _needs(hosts, [] if on_image else tools),
        _variables(env),
        _image(container, tools, on_image),
        *_services("\n".join(here.text(part.file) for part in parts)),
    ]
    return Proposal(
        text="\n\n".join(filter(None, blocks)) + "\n",
        files=[*(part.file for part in parts), *filter(None, [container.file])],
        tools=[] if on_image else tools,
        hosts=hosts,
        image=container.image,
    )


def _parts(top: Path) -> Iterator[_Part]:
    """Yield the package managers found in the project root, and then those in its immediate subdirectories.

    A package manager in a subdirectory, such as `frontend`, is skipped if the root already has one for the same
    language.
    """
    at_top = dict(managers_in(Directory(top)))
    yield from (_Part(".", manager) for manager in at_top.values())
    for path in sorted(top.iterdir()):
        if (
            WORD.fullmatch(path.name)
            and not _NO_PART.fullmatch(path.name)
            and path.is_dir()
            and not path.is_symlink()
        ):
            found = managers_in(Directory(path))
            yield from (_Part(path.name, manager) for language, manager in found if language not in at_top)


def _hosts(here: Directory, part: _Part) -> Iterator[str]:
    yield from part.manager.hosts
    if re.search(r'"(?:version|resolved)": "(?:github:|git\+ssh://git@github\.com)', here.text(part.file)):
        yield from ("github.com", "codeload.github.com")  # npm fetches such a commit as an archive
    for name in (part.manager.file, ".npmrc", ".yarnrc.yml"):
        if name not in ("setup.py", "pyproject.toml"):  # in these files, `url` is the project's home page
            found = _DOWNLOAD.findall(here.text(f"{part.directory}/{name}"))
            yield from (host for host in dict.fromkeys(found) if are_names([host], HOST))
    for name in (part.manager.file, "pyproject.toml", "package.json", "Cargo.toml"):
        found = _FROM_GIT.findall(_OWN_PAGES.sub("", here.text(f"{part.directory}/{name}")))
        yield from (host for host in map("".join, found) if are_names([host], HOST))


def _needs(hosts: list[str], tools: list[str]) -> str:
    lines = [f"{name} = {json.dumps(names)}" for name, names in {"hosts": hosts, "tools": tools}.items() if names]
    return "\n".join(["# The lender must allow these hosts and tools.", *lines]) if lines else ""


def _variables(env: dict[str, str]) -> str:
    lines = [f"env.{name} = {_quoted(value)}" for name, value in env.items()][:MAX_NEEDS]
    return (
        "\n".join(["# Environment variables for the commands and the agent. Lenders can read them.", *lines])
        if lines
        else ""
    )


def _image(container: Container, tools: list[str], is_chosen: bool) -> str:
    """Return the `image = …` line for a generated `.zenmesh.toml`, preceded by explanatory comments.

    If `is_chosen` is true, the line selects the dev container's image. Otherwise it is `image = ""`, which selects no
    image.
    """
    if not container.file:
        return ""
    if is_chosen:
        lines = ["The dev container's image." + f" It must provide {', '.join(tools)}." * bool(tools)]
    else:
        lines = ["The agent uses its lender's tools, not those in the dev container."]
        if container.image:
            lines.append(f"Run `zenmesh project init --image` to use its image, {container.image}.")
            lines += (f"The setup would then start with: {command}" for command in container.commands)
    lines += (f"Missing: {what}" for what in container.missing)
    return "\n".join([*map(_comment, lines), f"image = {_quoted(container.image * is_chosen)}"])


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)  # TOML has the same escapes, except for surrogate pairs


def _setting(name: str, commands: list[str], meaning: str, example: str) -> str:
    if not commands:
        return f'# {meaning} No command was detected.\n# {name} = "{example}"'
    value = (
        _quoted(commands[0])
        if len(commands) == 1
        else "\n".join(['"""', *(_quoted(one)[1:-1] for one in commands), '"""'])
    )
    return f"# {meaning}\n{name} = {value}"


def _services(locks: str) -> Iterator[str]:
    for clients, table in _SERVICES.items():
        if found := re.search(rf"""(?:^\s*|name = "|[/"])({clients})(?:["@=<>\[]| \(|/v\d|$)""", locks, re.MULTILINE):
            lines = [f"The project uses {found[1]}. If its tests need the server:", *table.splitlines()]
            yield "\n".join(map(_comment, lines))


def _comment(text: str) -> str:
    return "# " + "".join(character if character.isprintable() else " " for character in text[:400])
