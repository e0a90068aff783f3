"""A node raises its own limit of open files, as far as it may."""

from __future__ import annotations

import resource

import pytest

from bootstrap.daemon.open_files import allow_open_files
from bootstrap.home.config import check_config
from tests.support.homes import SETTINGS

CONFIG = check_config({**SETTINGS, "limits": {"max_links": 1000}, "agents": [{"type": "x", "command": ["cat"]}]})
WANTED = 768 + 1000 + 8
ANY = resource.RLIM_INFINITY


@pytest.mark.parametrize(
    ("before", "after", "warned"),
    [
        pytest.param((256, ANY), (WANTED, ANY), False, id="macOS"),
        pytest.param((1024, 524_288), (WANTED, 524_288), False, id="Linux"),
        pytest.param((65_536, 65_536), (65_536, 65_536), False, id="enough"),
        pytest.param((ANY, ANY), (ANY, ANY), False, id="no limit"),
        pytest.param((64, 100), (100, 100), True, id="too few"),
    ],
)
def test_the_limit_is_raised(
    before: tuple[int, int],
    after: tuple[int, int],
    warned: bool,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    limits = [before]
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", lambda _, limit: limits.append(limit))
    allow_open_files(CONFIG)
    assert limits[-1] == after
    assert ("`ulimit -n`" in caplog.text) == warned
