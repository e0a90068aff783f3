"""Trace headers are handled as W3C Trace Context specifies."""

from __future__ import annotations

import pytest

from zenmesh.tracing.headers import normalize_headers

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
PARENT = f"00-{TRACE}-{SPAN}-01"


@pytest.mark.parametrize(
    ("header", "propagated"),
    [
        (PARENT, PARENT),
        (f"00-{TRACE}-{SPAN}-00", f"00-{TRACE}-{SPAN}-00"),
        (f"00-{TRACE}-{SPAN}-03", f"00-{TRACE}-{SPAN}-03"),
        (f" \t{PARENT}\t ", PARENT),
        (f"cc-{TRACE}-{SPAN}-01", PARENT),
        (f"cc-{TRACE}-{SPAN}-09-what-the-future-will-be-like", PARENT),
    ],
)
def test_a_valid_traceparent_is_propagated_as_version_00(header, propagated):
    assert normalize_headers(header, "a=1") == (propagated, "a=1")


@pytest.mark.parametrize(
    "header",
    [
        "",
        PARENT.upper(),
        PARENT[:-1],
        f"{PARENT}0",
        f"{PARENT}-",
        f"{PARENT}-more",
        f"{PARENT}\n",
        f"ff-{TRACE}-{SPAN}-01",
        f"cc-{TRACE}-{SPAN}-01.more",
        f"000-{TRACE}-{SPAN}-01",
        f"00-{'0' * 32}-{SPAN}-01",
        f"00-{TRACE}-{'0' * 16}-01",
        f"00-{TRACE[1:]}-{SPAN}-01",
        f"00-{TRACE}-{SPAN}-٠١",
    ],
)
def test_an_invalid_traceparent_is_dropped_with_its_tracestate(header):
    assert normalize_headers(header, "a=1") is None


def entries(count: int, size: int = 1) -> list[str]:
    return [f"k{number:02}={'v' * size}" for number in range(count)]


@pytest.mark.parametrize(
    ("header", "propagated"),
    [
        ("rojo=00f067aa0ba902b7,congo=t61rcWkgMzE", "rojo=00f067aa0ba902b7,congo=t61rcWkgMzE"),
        (" a=1 \t, ,,\tb= 2 ", "a=1,b= 2"),
        ("0tenant@a_-*/=!~", "0tenant@a_-*/=!~"),
        ("a=new,b=2,a=old", "a=new,b=2"),
        (f"{'k' * 256}=1", f"{'k' * 256}=1"),
        (f"k={'v' * 256}", f"k={'v' * 256}"),
        (",".join(entries(32)), ",".join(entries(32))),
        (",".join(entries(6, 96)), ",".join(entries(5, 96))),
        (",".join([f"large={'v' * 200}", *entries(4, 96)]), ",".join(entries(4, 96))),
    ],
    ids=range(9),
)
def test_a_valid_tracestate_keeps_its_order_and_is_truncated_by_entry(header, propagated):
    assert normalize_headers(PARENT, header) == (PARENT, propagated)


@pytest.mark.parametrize(
    "header",
    ["a", "a=", "=1", "A=1", "@a=1", "a =1", "a=1=2", "a=é", "a=\0", "b=1,a=1\n", f"{'k' * 257}=1", f"k={'v' * 257}"],
    ids=range(12),
)
def test_an_invalid_tracestate_does_not_affect_the_traceparent(header):
    assert normalize_headers(PARENT, header) == (PARENT, "")


def test_a_tracestate_has_at_most_32_entries():
    assert normalize_headers(PARENT, ",".join(entries(33))) == (PARENT, "")
