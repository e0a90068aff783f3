"""A removal of shared and unshared tasks has one result."""

from types import SimpleNamespace

from zenmesh.client.finding import remove


def test_what_both_kinds_of_task_report_is_listed_once():
    lenders = [{"swarm": "bob", "copies": "deleted"}]

    def call(operation, fields):
        return {"removed": 2, "bytes": 10, "lenders": lenders, "warnings": ["keys are forgotten", fields["open"]]}

    assert remove(SimpleNamespace(call=call), [{"open": "a remains"}, {"open": "b remains"}]) == {
        "removed": 4,
        "bytes": 20,
        "lenders": lenders,
        "warnings": ["keys are forgotten", "b remains", "a remains"],
    }
