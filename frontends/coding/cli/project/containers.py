"""Extracts a dev container's base image, commands and environment variables without building it."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from frontends.coding.cli.project.managers import Directory
from zenmesh.coding.images import devcontainer
from zenmesh.coding.images.names import parse
from zenmesh.coding.project.needs import are_variables
from zenmesh.common.text import counted
from zenmesh.errors import UsageError

_LIFECYCLE = ("onCreateCommand", "updateContentCommand", "postCreateCommand")  # in execution order
_VARIABLE = re.compile(r"\$\{(\w+)(?::?-([^}]*))?\}|\$(\w+)")
_CANNOT_RUN = re.compile(r"(?<![\w.-])(sudo|apt(-get|-key)?|docker(-compose)?)(?![\w./-])|\$\{(local|container)")
_CHANGES_SHELL = re.compile(r"\b(cd|exit|exec|set)(?![\w./-])")
_HERE_DOCUMENT = re.compile(r"""(?ms)<<-?["']?(\w+)\b.*?^\t*\1\r?$""")


@dataclass(slots=True)
class Container:
    """A project's dev container. `file` is empty if the project has no dev container."""

    file: str = ""
    image: str = ""
    commands: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    missing: list[str] = field(default_factory=list)  # parts of the dev container that could not be extracted


def container_in(here: Directory) -> Container:
    """Return the project's dev container. If the project has several, return the first."""
    others = sorted(str(path.relative_to(here.path)) for path in here.path.glob(".devcontainer/*/devcontainer.json"))
    if not (file := next(filter(here.has, (*devcontainer.PLACES, *others)), "")):
        return Container()
    try:
        settings = devcontainer.settings_in(
            here.text(file).replace("${containerWorkspaceFolder}", "/task").encode(), file
        )
    except UsageError as error:
        return Container(file, missing=[str(error)])
    found = Container(file)
    name = _base_image(Directory((here.path / file).parent), settings, found.missing).strip()
    with suppress(ValueError):
        parse(name)
        found.image = name
    if not found.image:
        found.missing.append(f"an image, since {file} does not resolve to a plain image name")
    if features := _table(settings, "features"):
        found.missing.append(f"the features {', '.join(one.rpartition('/')[2] for one in features)}")
    for command in (one for step in _LIFECYCLE for one in _commands(settings.get(step))):
        if _CANNOT_RUN.search(command) or not command.replace("\n", "").isprintable():
            found.missing.append(f"a command that a sandbox cannot run: {command}")
        else:
            found.commands.append(_in_subshell(command))
    for variable, value in (_table(settings, "containerEnv") | _table(settings, "remoteEnv")).items():
        if are_variables({variable: value}) and "${" not in value and value.isprintable():
            found.env[variable] = value
        else:
            found.missing.append(f"the environment variable {variable}")
    return found


def _table(settings: dict[str, Any], key: str) -> dict[str, Any]:
    return value if isinstance(value := settings.get(key), dict) else {}


def _commands(value: object) -> Iterator[str]:
    """Yield the commands of a dev container's lifecycle step.

    A step is either a shell command, an argument list, or a table whose values are commands or argument lists.
    """
    for one in value.values() if isinstance(value, dict) else [value]:
        if one and isinstance(one, str | list):
            yield one if isinstance(one, str) else shlex.join(map(str, one))


def _in_subshell(command: str) -> str:
    """Wrap a command in a subshell if it could modify or exit the shell that runs the setup.

    A dev container runs each command in its own shell, whereas the generated setup runs all commands in one.
    """
    if not _CHANGES_SHELL.search(command):
        return command
    return f"({command}\n)" if re.search(r"#|<<", command) else f"({command})"


def _base_image(beside: Directory, settings: dict[str, Any], missing: list[str]) -> str:
    build = _table(settings, "build")
    dockerfile = build.get("dockerfile") or settings.get("dockerFile")
    if files := settings.get("dockerComposeFile"):
        missing.append("the other Docker Compose services, which you can add as [services]")
        for file in map(str, reversed(files) if isinstance(files, list) else [files]):
            build = _service(beside.text(file), str(settings.get("service")))
            if "build" in build:
                context = build["build"] or build.get("context", "")
                dockerfile = os.path.join(os.path.dirname(file), context, build.get("dockerfile", "Dockerfile"))
                build = {**build, "args": build}
                break
            if "image" in build:
                return _expanded(build["image"], {})
    if not dockerfile:
        return str(settings.get("image") or "")
    image, steps = _stage(beside.text(str(dockerfile)), _table(build, "args"), str(build.get("target")))
    if steps:
        missing.append(f"{counted(steps, 'step')} of its Dockerfile, since zenmesh does not build images")
    return image


def _service(compose: str, name: str) -> dict[str, Any]:
    """Return the scalar settings of the Docker Compose service `name`, including nested ones.

    The file is scanned with regular expressions rather than parsed as YAML. This is accurate enough, because the
    result is only used to suggest settings.
    """
    blocks = re.findall(rf"(?m)^( +){re.escape(name)}:.*\n((?:\1 .*\n|[ \r]*(?:#.*)?\n)*)", compose + "\n")
    # Take the least indented match, since `depends_on` may also name the service.
    _, block = min(blocks, default=("", ""))
    return dict(re.findall(r"""(?m)^ +(\w+): *["']?([^\s"'#]*)""", block))


def _stage(dockerfile: str, given: dict[str, Any], target: str) -> tuple[str, int]:
    """Return the base image of a Dockerfile stage, and the number of build steps on top of that image.

    The stage named `target` is used. If there is no such stage, the last stage is used.
    """
    stages, name, arguments = {"": ("", 0)}, "", dict(given)
    dockerfile = _HERE_DOCUMENT.sub("<<", dockerfile)
    for verb, rest in re.findall(r"(?im)^ *(ARG|FROM|RUN|COPY|ADD|ENV) +(\S.*)", re.sub(r"\\\r?\n", " ", dockerfile)):
        words = [word for word in _expanded(rest, arguments).split() if not word.startswith("--")] or [""]
        if verb.upper() == "ARG":
            argument, _, default = words[0].partition("=")
            arguments.setdefault(argument, default.strip("\"'"))
        elif verb.upper() == "FROM":
            name = words[-1] if words[1:] else ""
            stages[name] = stages.get(words[0], (words[0].replace('"', ""), 0))
        else:
            stages[name] = stages[name][0], stages[name][1] + 1
    return stages.get(target, stages[name])


def _expanded(text: str, values: dict[str, Any]) -> str:
    return _VARIABLE.sub(lambda found: str(values.get(found[1] or found[3]) or found[2] or ""), text)
