"""`lend --works-on` says what borrowers can read."""

from unittest.mock import Mock

import pytest

from frontends.cli.lending.lend_project import project_warnings
from tests.support.trees import repository, sh, write


def said(top):
    return "\n".join(project_warnings(Mock(works_on=str(top), base="main"), Mock(hidden=())))


@pytest.mark.long
def test_a_file_that_only_the_settings_exclude_is_pointed_out(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(write(tmp_path, {"zenmesh/settings.toml": 'exclude = ["hr/"]'})))
    sh(api := repository(tmp_path / "api", {"a": "", "hr/salaries": ""}), "git branch -M main")
    assert "can also read hr/salaries, despite your settings" in said(api)


@pytest.mark.long
def test_an_ignore_file_that_the_base_lacks_is_pointed_out(tmp_path):
    api = write(repository(tmp_path / "api", {"a": "", "hr/salaries": ""}), {"hr/.zenmeshignore": "salaries\n"})
    sh(api, "git branch -M main; git clone -q --bare . ../bare")
    assert "can also read hr/salaries, until you commit your .zenmeshignore on main" in said(api)
    sh(api, "git add -A; git commit -qm private")
    assert "salaries" not in said(api) + said(tmp_path / "bare")
