"""A new fleet machine has no limit on agents per borrower, and every other home keeps its limit."""

from dataclasses import replace

import pytest

from bootstrap.home.defaults import write_defaults
from bootstrap.home.fleet_defaults import lift_agent_limit
from bootstrap.home.home import Home

NAMES = 'swarm = "a"\nproject = "a"\n'


@pytest.mark.parametrize(
    ("text", "secret", "is_member", "is_managed", "limit"),
    [
        (NAMES, "/secret", False, False, 0),
        (NAMES + "[limits]\nmax_links = 9\n", "/secret", False, True, 0),
        (NAMES + "[limits]\nagents_per_borrower = 5\n", "/secret", False, False, 5),
        (NAMES, "/secret", True, False, 5),
        (NAMES, "", False, False, 5),
    ],
)
def test_the_limit_is_lifted_only_before_joining_a_fleet(tmp_path, text, secret, is_member, is_managed, limit):
    home = Home(tmp_path)
    home.config_file.write_text(text)
    if is_member:
        home.write_genesis(b"genesis")
    if is_managed:
        write_defaults(home.path, {"swarm": "a"})
    config = lift_agent_limit(home, replace(home.config(), secret_file=secret))
    assert config.limits.agents_per_borrower == home.config().limits.agents_per_borrower == limit
    assert (home.config_file.read_text() == text) == (is_managed or limit == 5)
