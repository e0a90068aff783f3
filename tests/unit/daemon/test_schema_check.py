"""A release that does not fit an unfinished task is a warning, or an error for a hosted agent."""

from __future__ import annotations

import pytest
import trio

from bootstrap.daemon.releases.schema_check import SchemaCheck
from lending.protocol.directory.unfinished_inputs import Unfinished, UnfinishedTask
from lending.protocol.effects.agent_io import Pool
from mesh.protocol.commands import Success
from wire.errors import UsageError

OLD, NEW = b'{"input": {"type": "string"}}', b'{"input": {"type": "object"}}'


def deploy(schema: bytes, *, hosted: bool, force: bool = False) -> list[str]:
    async def execute(request):
        task = UnfinishedTask("0123456789", b"text", raw=True, schema=b"")
        return Success(result={"unfinished": Unfinished([task], OLD, [OLD])})

    check = SchemaCheck(execute, force=force)
    trio.run(trio.to_thread.run_sync, check.check, Pool(type="refund", command=("work",), hosted=hosted), schema)
    return check.warnings


def test_only_a_hosted_release_is_refused_and_it_can_be_forced():
    warning = "the new schema of refund does not fit 1 unfinished task (01234567: expected an object)"
    assert deploy(NEW, hosted=False) == deploy(NEW, hosted=True, force=True) == [warning]
    assert deploy(OLD, hosted=True) == []
    with pytest.raises(UsageError, match=r"nothing was changed.*01234567.*--force") as refused:
        deploy(NEW, hosted=True)
    assert refused.value.error_code == "schema_mismatch"
