"""The checks in `zenmesh doctor` for a lender's borrowers, prices and coding agents. They download nothing."""

from __future__ import annotations

from collections.abc import Iterator

from bootstrap.home.config import Config
from bootstrap.system.agents import installation_of, is_newer
from frontends.cli.asking import Result
from frontends.cli.lending.lend_quota import unpriced_models
from frontends.cli.maintenance.doctor_machine import Finding
from lending.gateway.named_prices import NAME_A_PRICE
from lending.gateway.price_table import PACKAGE, version_in
from zenmesh.codes import Code
from zenmesh.coding.presets import PRESETS
from zenmesh.common.coded_rows import warnings_in

_UPDATE = "run `zenmesh lent update` to get the latest version"


def lending_findings(config: Config, status: Result) -> Iterator[Finding]:
    if config.blocked:
        yield Finding(f"blocked: {', '.join(config.blocked)}")
    for warning in warnings_in(status):
        if warning.code == Code.POOL_NAMES_NOBODY:
            yield Finding(
                str(warning), "update the list of borrowers by running `zenmesh lend TYPE` with --add or --remove"
            )
    if any(pool.model_api for pool in config.agents):
        yield _table(config.price_table)
    for pool in config.agents:
        if pool.preset and (found := installation_of(PRESETS[pool.preset], pool.command)):
            yield Finding(f"{pool.type} runs {PRESETS[pool.preset].package} {found.version}; {_UPDATE}")
        if pool.usd_per_day and (models := unpriced_models(pool)):
            yield Finding(f"{pool.type}: no price is known for {', '.join(models)}", NAME_A_PRICE)
    for row in status.get("pools", ()):
        yield from (Finding(f"{row['type']}: {note}") for note in row.get("notes", ()))
        for request in row.get("requests", ()):
            yield Finding(f"{row['type']}: a project needs {request['needs']}", request["remedy"])


def _table(directory: str) -> Finding:
    version, own = version_in(directory), version_in("")
    if not version:
        return Finding(f"{directory} contains no prices, so those from {PACKAGE} {own} are used", _UPDATE)
    if is_newer(own, version):
        return Finding(f"prices come from {PACKAGE} {version}, although zenmesh includes {own}", _UPDATE)
    return Finding(f"prices come from {PACKAGE} {version}; {_UPDATE}")
