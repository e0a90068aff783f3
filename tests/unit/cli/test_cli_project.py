"""`project init` proposes a file that zenmesh can read, whatever the project's files hold."""

from __future__ import annotations

import json
import os
import re
import subprocess
from types import SimpleNamespace

import pytest

from frontends.coding.cli.project import commands
from frontends.coding.cli.project.proposal import propose
from lending.gateway.mirrors.names import NPM
from tests.support.commands import command, conforms
from zenmesh.coding.project.project_file import FILE, settings_in
from zenmesh.errors import UsageError

TESTS = '{"scripts": {"test": "vitest run"}}'
VENV = "python3 -m venv .venv && .venv/bin/pip install"
PYTEST = ". .venv/bin/activate && python -m pytest -q"


def proposed(top, files):
    for name, text in files.items():
        (top / name).parent.mkdir(exist_ok=True)
        (top / name).write_text(text)
    return propose(top)


def settings_of(text):
    return settings_in(text.encode(), FILE, pytest.fail)


@pytest.mark.parametrize(
    ("files", "setup", "check"),
    [
        (
            {"uv.lock": 'name = "pytest"', "pyproject.toml": '[dependency-groups]\ntests = ["pytest"]'},
            "uv sync --frozen --group tests",
            "uv run --no-sync python -m pytest -q",
        ),
        (
            {"poetry.lock": "", "manage.py": ""},
            "POETRY_VIRTUALENVS_IN_PROJECT=1 poetry install",
            "poetry run python manage.py test",
        ),
        ({"requirements-dev.txt": "pytest"}, f"{VENV} -r requirements-dev.txt", PYTEST),
        ({"pyproject.toml": '[project.optional-dependencies]\ntest = ["pytest"]'}, f"{VENV} -e '.[test]'", PYTEST),
        ({"pyproject.toml": '[project]\nname = "a"\n[tool.pytest]'}, f"{VENV} -e . pytest", PYTEST),
        (
            {"yarn.lock": "# yarn lockfile v1", "package.json": TESTS},
            "npm install -g yarn@1 && yarn install --frozen-lockfile",
            "yarn run test",
        ),
        (
            {"pyproject.toml": 'project.name = "a"\ndependency-groups.dev = ["pytest"]'},
            f"{VENV} 'pip>=25.1' && .venv/bin/pip install -e . --group dev",
            PYTEST,
        ),
        ({"package-lock.json": "", "package.json": "[broken"}, "npm ci", None),
        (
            {"Cargo.lock": "", "Cargo.toml": "[workspace]\nmembers = []"},
            "cargo fetch --locked",
            "cargo test --offline --workspace",
        ),
        ({"Gemfile.lock": "    rspec (3.0)"}, "bundle install", "bundle exec rspec"),
        ({"Gemfile.lock": "    rspec-mocks (3.0)", "Rakefile": ""}, "bundle install", "bundle exec rake test"),
        (
            {
                "go.mod": "",
                "tools/go.mod": "",
                "web/package.json": TESTS,
                "web/pnpm-lock.yaml": "",
                "docs/Gemfile": "",
            },
            "go mod download\n(cd web && npm install -g pnpm@10 && pnpm install --frozen-lockfile)\n",
            "go test ./...\n(cd web && pnpm run test)\n",
        ),
        ({"Makefile": "test:\n", "a; b/go.mod": ""}, None, "make test"),
        ({}, None, None),
    ],
    ids=range(14),
)
def test_setup_and_check_commands_are_inferred_from_the_files(tmp_path, files, setup, check):
    settings = settings_of(proposed(tmp_path, files).text)
    assert (settings.get("setup"), settings.get("check")) == (setup, check)


def test_a_dev_container_is_used_only_when_asked_and_its_text_sets_nothing(tmp_path):
    commands = {"a": 'a """\ncheck = "b"', "b": ["echo", "c d"], "c": "sudo apt-get install lua"}
    container = {"image": "ruby:3.3", "postCreateCommand": commands, "containerEnv": {"A": "b", "PATH": "/x"}}
    offer = proposed(tmp_path, {".devcontainer.json": json.dumps(container), "Gemfile": ""}).text
    needs = {"hosts": ["rubygems.org", "index.rubygems.org"], "env": ["A=b"]}
    assert settings_of(offer) == {"image": "", "setup": "bundle install", "tools": ["bundle"], **needs}
    assert re.findall("Missing: (.*)", offer) == [
        f"a command that a sandbox cannot run: {commands['c']}",
        "the environment variable PATH",
    ]
    setup = f"{commands['a']}\necho 'c d'\nbundle install\n"
    assert settings_of(propose(tmp_path, on_image=True).text) == {"image": "ruby:3.3", "setup": setup, **needs}


@pytest.mark.parametrize(
    ("container", "image", "missing"),
    [
        ({"image": "debian", "features": {"ghcr.io/acme/go:1": {}}}, "debian", "the features go:1"),
        ({"build": {"dockerfile": "Dockerfile"}}, "node:20", "2 steps of its Dockerfile"),
        ({"build": {"dockerfile": "Dockerfile", "args": {"V": "22"}, "target": "base"}}, "node:22", "1 step of"),
        ({"dockerComposeFile": "compose.yml", "service": "app"}, "node:20", "the other Docker Compose services"),
        ({"dockerComposeFile": ["compose.yml"], "service": "db"}, "postgres:17", "the other Docker Compose services"),
        ({"build": {"dockerfile": 7, "args": 1}, "features": 1}, "", "an image"),
    ],
    ids=range(6),
)
def test_a_container_that_needs_a_build_offers_its_base(tmp_path, container, image, missing):
    files = {
        "devcontainer.json": json.dumps(container),
        "Dockerfile": 'ARG V="20"\nFROM --platform=linux node:${V} AS base\nRUN a \\\n b\nFROM base\nCOPY a b\n',
        "compose.yml": "services:\n  app:\n    build:\n      context: .\n\n  db:\n    image: postgres:17",
    }
    proposal = proposed(tmp_path, {f".devcontainer/{name}": text for name, text in files.items()})
    assert (proposal.image, settings_of(proposal.text)) == (image, {"image": ""})
    assert f"Missing: {missing}" in proposal.text


@pytest.mark.parametrize(
    "line",
    [
        'hosts = ["a; b"]',
        'hosts = ["a:99999"]',
        'tools = ["/bin/a"]',
        'tools = ["-a"]',
        'env.PATH = "/"',
        "env.A = 1",
        '[env]\ncheck = "a"',
    ],
)
def test_invalid_project_needs_are_rejected(line):
    with pytest.raises(UsageError, match=r"must be|move it"):
        settings_of(line)


@pytest.mark.parametrize("first", ["cd / # a remark", "test -e absent || exit 0", "exec true", "cd"])
def test_a_command_of_a_dev_container_does_not_disturb_the_next(tmp_path, first):
    container = {"image": "debian", "onCreateCommand": first, "postCreateCommand": "cp .env.docker .env"}
    proposed(tmp_path, {".devcontainer.json": json.dumps(container), ".env.docker": "A=b"})
    setup = settings_of(propose(tmp_path, on_image=True).text)["setup"]
    subprocess.run(["sh", "-ec", setup], cwd=tmp_path, env={"HOME": "/"}, check=True)
    assert (tmp_path / ".env").read_text() == "A=b"


def test_a_script_in_a_dockerfile_names_no_image(tmp_path):
    dockerfile = "FROM python:3\nRUN python <<'EOF'\nfrom os import path\nEOF\n"
    files = {".devcontainer.json": '{"build": {"dockerfile": "Dockerfile"}}', "Dockerfile": dockerfile}
    assert proposed(tmp_path, files).image == "python:3"


def test_a_lock_file_names_hosts_and_services_and_no_password(tmp_path):
    lock = '"node_modules/pg": {"resolved": "https://npm.test/pg.tgz", "funding": {"url": "https://coins.test/"}},\n'
    lock += '"node_modules/redis": {"resolved": "https://bob:secret@other.test/redis.tgz"}'
    proposal = proposed(tmp_path, {"package-lock.json": lock})
    assert (proposal.hosts, "services" in settings_of(proposal.text)) == ([NPM, "npm.test"], False)
    uncommented = re.sub(r"(?m)^# (?![A-Z])", "", proposal.text)
    assert [one["name"] for one in settings_of(uncommented)["services"]] == ["db", "cache"]


def test_init_writes_once_and_check_needs_commands(tmp_path):
    os.mkfifo(tmp_path / "package.json")  # reading it would wait for ever
    assert "project init" in command("project", "check", str(tmp_path)).err
    written = []
    for options in (["--dry-run"], [], []):
        conforms(
            result := json.loads(command("project", "init", str(tmp_path), "--json", *options).out), "project-init"
        )
        written.append(result["written"])
    assert (written, (tmp_path / FILE).read_text()) == ([False, True, False], result["text"])
    assert "is not a directory" in command("project", "init", str(tmp_path / "missing")).err


def test_a_trial_waits_for_the_offer_of_a_lender_who_has_just_started(monkeypatch):
    monkeypatch.setattr(commands, "LOOK_S", 0)
    offers = iter([[], [], [{"swarm": "alice", "type": "coder"}]])
    node = SimpleNamespace(call=lambda _: {"agents": [], "offers": next(offers)})
    assert commands._type_at(node, "alice") == "coder"


@pytest.mark.parametrize(
    ("connected", "reason"), [(False, "alice is offline"), (True, "alice is not currently offering you any agents")]
)
def test_a_trial_says_why_its_lender_has_no_offer(monkeypatch, connected, reason):
    monkeypatch.setattr(commands, "STARTING_S", 0)
    alice = {"swarm": "alice", "swarm_id": "a", "state": "ACTIVE", "connected": connected}
    node = SimpleNamespace(
        call=lambda _: {"agents": [], "offers": []}, status=lambda: {"swarm_id": "b", "members": [alice]}
    )
    with pytest.raises(UsageError, match=reason):
        commands._type_at(node, "alice")


@pytest.mark.parametrize(
    ("lock", "manifest", "package"),
    [
        ({"pnpm-lock.yaml": "---\nlockfileVersion: '9.0'"}, {}, "pnpm@11"),
        (
            {"pnpm-lock.yaml": ""},
            {"devEngines": {"packageManager": [{"name": "pnpm", "version": "^12"}]}},
            "'pnpm@^12'",
        ),
        ({"pnpm-lock.yaml": ""}, {"devEngines": {"packageManager": {"name": "pnpm", "version": "$(id)"}}}, "pnpm@10"),
        ({"yarn.lock": "__metadata:\n  version: 6"}, {}, "@yarnpkg/cli-dist@3"),
        ({"package-lock.json": ""}, {"packageManager": "npm@10.9.2+sha512.ab"}, "npm@10.9.2"),
    ],
)
def test_setup_installs_the_projects_package_manager_version(tmp_path, lock, manifest, package):
    assert f"npm install -g {package} && " in proposed(tmp_path, {**lock, "package.json": json.dumps(manifest)}).text


def test_the_hosts_of_git_dependencies_are_proposed(tmp_path):
    project = '[project]\ndependencies = ["a @ git+https://a.test/a", "b @ git+ssh://git@b.test/b"]\n'
    hosts = proposed(tmp_path, {"pyproject.toml": f'{project}[project.urls]\nhome = "git+https://c.test/c"'}).hosts
    assert [host for host in hosts if host.endswith(".test")] == ["a.test", "b.test"]
