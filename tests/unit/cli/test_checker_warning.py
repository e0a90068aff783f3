"""A submit warns if the borrower's own sandbox lacks something."""

import pytest

from frontends.coding.cli.checker import lacks_of
from lending.protocol.effects.agent_io import Pool


@pytest.mark.parametrize(
    ("setup", "check", "lacks"),
    [
        ("", "cd sub && CI=1 judge -q", ["--tool judge"]),
        ("", "set -e; if grep -qE 'a|judge' b 2>&1; then ./judge; fi; exit 0", []),
        ("sh make-judge.sh", "judge", []),
        ("sh -c 'judge; env npm ci'", "true", ["--tool judge", "--allow-host HOST"]),
        ("env npm ci --offline", "true", []),
    ],
)
def test_the_built_in_pool_has_only_the_system_and_no_network(setup, check, lacks):
    assert list(lacks_of(None, setup, check)) == lacks


def test_a_pool_keeps_the_tools_that_it_has(tmp_path):
    (tool := tmp_path / "judge").touch(0o755)
    pool = Pool(type="zenmesh-check", command=("true",), tools=(str(tool),), allow_hosts=("packages.example.org",))
    assert list(lacks_of(pool, "judge npm ci", "true")) == []
    assert list(lacks_of(pool, "", "judge && jury")) == [f"--tool {tool}", "--tool jury"]


def test_service_programs_count_unless_the_setup_may_install_them():
    services = [{"command": "store-x", "ready": "ask-x"}, {"command": "web-x", "ready": "ask-x", "after_setup": True}]
    assert list(lacks_of(None, "true", "true", services)) == ["--tool store-x", "--tool ask-x"]
    assert list(lacks_of(None, "", "true", services))[2:] == ["--tool web-x"]
