"""A registry's login comes from the credential program that Docker's settings name."""

import json
import os

import pytest

from zenmesh.coding.images.logins import FILE, login_option

PROGRAM = """#!/bin/sh
[ "$1 $(cat)" = "get images.test" ] && echo '{"Username": "Aladdin", "Secret": "open sesame"}'
"""


@pytest.mark.parametrize("settings", [{"credsStore": "own"}, {"credHelpers": {"images.test": "own"}}])
def test_skopeo_gets_the_login_of_that_registry_alone(tmp_path, monkeypatch, settings):
    (program := tmp_path / "docker-credential-own").write_text(PROGRAM)
    program.chmod(0o755)
    (tmp_path / "config.json").write_text(json.dumps(settings))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert login_option("other.test", tmp_path) == []
    assert login_option("images.test", tmp_path) == [f"--authfile={tmp_path / FILE}"]
    login = {"auth": "QWxhZGRpbjpvcGVuIHNlc2FtZQ=="}  # RFC 7617
    assert json.loads((tmp_path / FILE).read_text()) == {"auths": {"images.test": login}}
