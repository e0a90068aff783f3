"""`project init` proposes a file that zenmesh can read, whatever the project's files hold."""

from __future__ import annotations

import json
import os
import re

import pytest

from frontends.cli.project.proposal import propose
from tests.support.commands import command, conforms
from zenmesh._project import FILE, settings_in

TESTS = '{"scripts": {"test": "vitest run"}}'
VENV = "python3 -m venv .venv && .venv/bin/pip install"
PYTEST = ".venv/bin/python -m pytest -q"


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
            "yarn install --frozen-lockfile",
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
            "go mod download\n(cd web && pnpm install --frozen-lockfile)\n",
            "go test ./...\n(cd web && pnpm run test)\n",
        ),
        ({"Makefile": "test:\n", "a; b/go.mod": ""}, None, "make test"),
        ({}, None, None),
    ],
    ids=range(14),
)
def test_the_commands_follow_from_the_files(tmp_path, files, setup, check):
    settings = settings_of(proposed(tmp_path, files).text)
    assert (settings.get("setup"), settings.get("check")) == (setup, check)


def test_a_dev_container_gives_its_image_and_its_text_stays_a_comment(tmp_path):
    container = {"image": "ruby:3.3", "postCreateCommand": 'a\ncheck = "b"'}
    proposal = proposed(tmp_path, {".devcontainer.json": json.dumps(container), "Gemfile": ""})
    assert settings_of(proposal.text) == {"image": ".devcontainer.json", "setup": "bundle install"}
    assert (proposal.tools, proposal.image) == ([], "ruby:3.3")
    proposal = proposed(tmp_path, {".devcontainer.json": '{"build": {"dockerfile": "Dockerfile"}}'})
    assert (settings_of(proposal.text)["image"], proposal.tools) == ("", ["bundle"])
    assert "builds no images" in proposal.text


def test_a_lock_file_names_hosts_and_services_and_no_password(tmp_path):
    lock = '"node_modules/pg": {"resolved": "https://npm.test/pg.tgz", "funding": {"url": "https://coins.test/"}},\n'
    lock += '"node_modules/redis": {"resolved": "https://bob:secret@other.test/redis.tgz"}'
    proposal = proposed(tmp_path, {"package-lock.json": lock})
    assert (proposal.hosts, "services" in settings_of(proposal.text)) == (["npm.test"], False)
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
    assert "is no directory" in command("project", "init", str(tmp_path / "missing")).err
