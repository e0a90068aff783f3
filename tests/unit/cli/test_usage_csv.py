"""`usage --csv`: no spreadsheet takes a name for a formula, and bad options are refused."""

import csv

import pytest

from frontends.cli.lending.usage_csv import print_csv
from lending.protocol.costs.spending import Usage
from tests.support.commands import command


@pytest.mark.parametrize("name", ["=1", "+1", "-1", "@a", "\t=1", " =1", "a\r=1", "a;=1", 'a";"=1', "a,=1", "＝1"])
def test_name_is_not_read_as_a_formula_with_any_delimiter(name, capsys):
    row = {"swarm": "bob", "type": "coder", "model": name, **Usage(5).tokens_shown(), "cost": Usage(5).cost_shown()}
    print_csv({"month": "2026-03", "lent": {"rows": [row]}, "borrowed": {"rows": []}})
    head, line = capsys.readouterr().out.splitlines()
    (read,) = csv.DictReader([head, line])
    assert (read["unpriced_tokens"], read["usd"]) == ("5", "")
    for delimiter in ",;\t":
        assert not any(
            cell.strip().startswith(tuple("=+-@＝")) for cell in next(csv.reader([line], delimiter=delimiter))
        )


@pytest.mark.parametrize("options", [("--month", "2026-13"), ("--month", "--days", "3")])
def test_a_bad_month_is_refused(options):
    assert "--month" in command("usage", *options).error(2)
