"""Writes the text of a `.zenmesh.toml` for a project. What is only a guess becomes a comment."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from frontends.cli.project.managers import WORD, Directory, Manager, managers_in
from zenmesh.errors import UsageError
from zenmesh.images import devcontainer

MAX_PARTS = 12  # package managers in one project
MAX_HOSTS = 8

_NO_PART = re.compile(r"(docs?|examples?|samples?|tests?|fixtures|bench(es|marks?)?|fuzz|vendor|node_modules|venv)")
_DOWNLOAD = re.compile(  # the addresses of packages and indexes in lock files, but not those of sponsors
    r"""(?:\b(?:registry|url) = |"resolved": |^  resolved |^  remote: )"?https?://([a-z0-9][a-z0-9.:-]*)/""",
    re.MULTILINE,
)
_SERVICES = {  # by the clients that a lock file may name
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
    """The text of the file, and what a sandbox needs to run it."""

    text: str
    files: list[str]  # from which it was made
    tools: list[str]  # empty with an image, which brings its own
    hosts: list[str]  # as far as lock files name them
    image: str  # that the dev container names, if it can be used


class _Part(NamedTuple):
    directory: str  # "." for the top
    manager: Manager

    @property
    def file(self) -> str:
        return str(Path(self.directory, self.manager.file))

    def there(self, command: str) -> str:
        return command if self.directory == "." else f"(cd {self.directory} && {command})"


def propose(top: Path) -> Proposal:
    """Return a proposal for the project in `top`. Raises OSError."""
    here, parts = Directory(top), list(_parts(top))[:MAX_PARTS]
    container = next(filter(here.has, devcontainer.PLACES), "")
    setups = [part.there(part.manager.setup) for part in parts]
    checks = [part.there(part.manager.check) for part in parts if part.manager.check]
    if not checks and re.search(r"^test *:", here.text("Makefile"), re.MULTILINE):
        checks = ["make test"]
    locks = [here.text(part.file) for part in parts]
    tools = list(dict.fromkeys(tool for part in parts for tool in part.manager.tools))
    name, image = _image(here, container, tools)
    blocks = [
        image,
        _setting("setup", setups, "It installs the dependencies before the agent starts.", "make deps"),
        _setting("check", checks, "It must pass after the agent's answer.", "make test"),
        *_services("\n".join(locks)),
    ]
    hosts = [host for lock in locks for host in _DOWNLOAD.findall(lock)]
    return Proposal(
        text="\n\n".join(filter(None, blocks)) + "\n",
        files=[*(part.file for part in parts), *filter(None, [container])],
        tools=[] if name else tools,
        hosts=list(dict.fromkeys(hosts))[:MAX_HOSTS],
        image=name,
    )


def _parts(top: Path) -> Iterator[_Part]:
    """Yield the package managers at the top, then those of other languages one level down, as in `frontend`."""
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


def _image(here: Directory, container: str, tools: list[str]) -> tuple[str, str]:
    """Return the dev container's image if it can be used, and the lines about it."""
    if not container:
        return "", ""
    data = here.text(container).encode()
    try:
        name = devcontainer.image_in(data, container)
    except UsageError as error:
        return "", _comment(f"The agent has its lender's tools, because {error}") + '\nimage = ""'
    lines = f"# The image of the dev container, now {name}." + f" It must have {', '.join(tools)}." * bool(tools)
    lines += f"\nimage = {json.dumps(container)}"
    if command := devcontainer.settings_in(data, container).get("postCreateCommand"):
        lines += "\n" + _comment(f"Its postCreateCommand does not run: {json.dumps(command)}")
    return name, lines


def _setting(name: str, commands: list[str], meaning: str, example: str) -> str:
    if not commands:
        return f'# {meaning} None was found.\n# {name} = "{example}"'
    value = json.dumps(commands[0]) if len(commands) == 1 else "\n".join(['"""', *commands, '"""'])
    return f"# {meaning}\n{name} = {value}"


def _services(locks: str) -> Iterator[str]:
    for clients, table in _SERVICES.items():
        if found := re.search(rf"""(?:^\s*|name = "|[/"])({clients})(?:["@=<>\[]| \(|/v\d|$)""", locks, re.MULTILINE):
            lines = [f"The project uses {found[1]}. If its tests need the server:", *table.splitlines()]
            yield "\n".join(map(_comment, lines))


def _comment(text: str) -> str:
    return "# " + "".join(character if character.isprintable() else " " for character in text[:400])
