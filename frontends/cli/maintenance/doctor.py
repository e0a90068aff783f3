"""`zenmesh doctor`: diagnose problems with a node and suggest fixes."""

from __future__ import annotations

from typing import Annotated

from frontends.cli.asking import Result, print_result
from frontends.cli.console import say
from frontends.cli.options import HomeOption, JsonOption, option
from wire.errors import FailureKind

_MARKS = {"ok": "ok  ", "warning": "note", "failed": "FAIL"}
_ModelsOption = Annotated[bool, option("--models", "Also test each lent model. This costs a few tokens.")]


def doctor(home: HomeOption = None, as_json: JsonOption = False, models: _ModelsOption = False) -> int:
    """Check config, keys, clock, ports, mDNS and disk. Exits with 1 if anything needs to be fixed."""
    from bootstrap.home.home import Home
    from frontends.cli.maintenance.doctor_checks import examine

    checks = [check.as_dict() for check in examine(Home.locate(home).expanduser().resolve(), models=models)]
    print_result({"checks": checks}, as_json, _show)
    failed = any(check["state"] == "failed" for check in checks)
    return int(FailureKind.FAILED) if failed else 0


def _show(result: Result) -> None:
    for check in result["checks"]:
        say(f"{_MARKS[check['state']]} {check['name']}: {check['found']}")
        if check["advice"]:
            say(f"     {check['advice']}")
