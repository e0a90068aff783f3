"""Whether a setting requires a restart depends on what the node is using, not on config.toml."""

from pathlib import Path

from bootstrap.home.config import FIELDS, override
from bootstrap.home.running_settings import needs_restart, record_settings
from bootstrap.identity.founding import found_home


def test_settings_are_compared_with_those_of_the_lock_holder(tmp_path: Path) -> None:
    home = found_home(tmp_path / "home", "alpha", "demo", "lan", ())
    members = ["/dnsaddr/a.example", "/dnsaddr/b.example"]
    with home.lock():
        record_settings(home, override(home.config(), mdns=False, bootstrap=members))
        assert [name for name, field in FIELDS.items() if needs_restart(home, {name: field.default})] == ["mdns"]
        assert not needs_restart(home, {"mdns": False, "bootstrap": members[1:]})
        assert needs_restart(home, {"bootstrap": ["/dnsaddr/c.example"]})
        assert needs_restart(home, {"voting.rules": {"expel": "reject"}})
    home.lock_file.write_text("0\n")  # another process, which wrote no record
    assert not needs_restart(home, {"mdns": True})
