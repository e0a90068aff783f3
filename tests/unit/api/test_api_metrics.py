"""The metrics text is valid for Prometheus."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from bootstrap.daemon.counters import HOOK, NETWORK, NODE
from mesh.api.metrics import Metrics, render

names = st.from_regex(r"[a-z][a-z0-9_]{0,20}[a-z0-9]", fullmatch=True).filter(lambda n: not n.endswith("_total"))
numbers = st.integers(0, 1 << 62) | st.floats(0, 1e18)


@pytest.mark.long
@given(st.dictionaries(names, numbers), st.dictionaries(names, numbers), st.dictionaries(names, st.text()))
def test_library_parser_reads_the_exported_metrics(
    counters: dict[str, float], gauges: dict[str, float], info: dict[str, str]
) -> None:
    text = render(Metrics(counters=counters, gauges={f"g_{n}": v for n, v in gauges.items()}, info=info))
    families = {family.name: family for family in text_string_to_metric_families(text)}
    for name, value in counters.items():
        family = families[f"zenmesh_{name}"]
        assert family.type == "counter"
        assert [(s.name, float(s.value)) for s in family.samples] == [(f"zenmesh_{name}_total", float(value))]
    for name, value in gauges.items():
        assert families[f"zenmesh_g_{name}"].type == "gauge"
        assert float(families[f"zenmesh_g_{name}"].samples[0].value) == float(value)
    if info:
        assert families["zenmesh_info"].samples[0].labels == info


def test_process_metrics_are_exported() -> None:
    families = {family.name: family for family in text_string_to_metric_families(render(Metrics()))}
    assert families["process_resident_memory_bytes"].samples[0].value > 1_000_000
    assert families["process_cpu_seconds"].type == "counter"
    assert families["process_open_fds"].samples[0].value > 0


@pytest.mark.parametrize(
    ("where", "table", "exported"),
    [
        ("mesh/protocol lending/protocol", "counters", [name.removeprefix("node_") for name in NODE]),
        ("mesh/runtime", "(?:stats|_offences)", [name.partition("_")[2] for name in (*NETWORK, *HOOK)]),
    ],
)
def test_every_counter_is_exported_from_the_start(where: str, table: str, exported: list[str]) -> None:
    others = {"joiner.py", "relay_server"}  # a relay has metrics of its own
    paths = (path for folder in where.split() for path in Path(folder).rglob("*.py"))
    sources = (path for path in paths if others.isdisjoint(path.parts))
    counted = {name for path in sources for name in re.findall(rf'{table}\["([a-z_]+)"', path.read_text())}
    assert len(counted) > 10
    assert counted <= set(exported)
