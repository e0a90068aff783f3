"""The demo's repositories: a shopping cart with a bug and a test, and a second project that the agent consults."""

from __future__ import annotations

CHECK = "python3 -B test_cart.py"
FILES = {
    "cart.py": """\
def total(prices, percent_off):
    return max(prices) * (100 - percent_off) // 100
""",
    "test_cart.py": """\
import sys

from cart import total

CASES = [
    ([3, 4], 0, 7),
    ([200], 10, 180),
]

for prices, percent_off, expected in CASES:
    if (got := total(prices, percent_off)) != expected:
        sys.exit(f"FAIL: total({prices}, {percent_off}) is {got}, not {expected}")
print(f"{len(CASES)} tests pass")
""",
}
PRICING = {
    "RULES.md": """\
# Rules for prices

Multiply the total by `(100 - percent_off) // 100`. That rounds down to whole cents.
""",
}
