"""`lend --works-on` says what borrowers can read."""

from unittest.mock import Mock

import pytest

from frontends.coding.cli.lend_project import name_warnings, project_warnings
from lending.protocol.effects.agent_io import Pool
from tests.support.outcomes import mentions
from tests.support.trees import repository, sh, write


def said(top):
    return "\n".join(
        project_warnings(Pool(type="api", command=("sh",), works_on=str(top), base="main"), Mock(hidden=()))
    )


@pytest.mark.long
def test_a_file_that_only_the_settings_exclude_is_pointed_out(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(write(tmp_path, {"zenmesh/settings.toml": 'exclude = ["hr/"]'})))
    sh(api := repository(tmp_path / "api", {"a": "", "hr/salaries": ""}), "git branch -M main")
    assert mentions(said(api), "read hr/salaries", "your settings")


@pytest.mark.long
def test_an_ignore_file_that_the_base_lacks_is_pointed_out(tmp_path):
    api = write(repository(tmp_path / "api", {"a": "", "hr/salaries": ""}), {"hr/.zenmeshignore": "salaries\n"})
    sh(api, "git branch -M main; git clone -q --bare . ../bare")
    assert mentions(said(api), "read hr/salaries", "until you commit", ".zenmeshignore", "main")
    sh(api, "git add -A; git commit -qm private")
    assert "salaries" not in said(api) + said(tmp_path / "bare")


def test_two_repositories_with_one_name_are_pointed_out():
    new = Pool(type="new", command=("sh",), works_on="/new/api", base="main", project="api")
    same, other = (Pool(type=top, command=("sh",), knows=f"/{top}/api", project="api") for top in ("new", "old"))
    (warning,) = name_warnings(new, [new, same, other])
    assert warning.startswith("old also uses the project name api")
