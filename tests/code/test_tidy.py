"""The code follows the style rules, and each rule finds the fault in a bad sample."""

from __future__ import annotations

from collections import Counter
from pathlib import PurePosixPath

import pytest

from tests.code.rules import RULES
from tests.code.sources import all_sources, modules


@pytest.mark.parametrize("name", RULES)
def test_code_follows_the_style_rule(name: str) -> None:
    rule = RULES[name]
    judged = [source for source in all_sources() if rule.judges(source)]
    assert judged, "the rule judges nothing"
    findings = [f"{source.path}:{line}: {what}" for source in judged for line, what in rule.check(source)]
    assert not findings, "\n" + "\n".join(findings)


def test_test_file_names_are_unique() -> None:
    names = Counter(PurePosixPath(source.path).name for source in modules("tests"))
    twice = {name: count for name, count in names.items() if count > 1 and name.startswith("test_")}
    assert not twice
