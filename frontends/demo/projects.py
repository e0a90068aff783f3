"""The projects of `demo --web`: a service, its two clients, and a plan that changes all three."""

from __future__ import annotations

SERVICE = "orders"
PLAN = "currency"
_PROJECT_FILE = 'check = "python3 -B -m unittest"\n'

FILES = {
    SERVICE: {
        ".zenmesh.toml": _PROJECT_FILE,
        "README.md": """\
# The orders API

`GET /orders/ID` answers with these fields:

- `id`: the number of the order
- `total`: its price in cents
""",
        "orders.py": '''\
import json
from dataclasses import asdict, dataclass


@dataclass
class Order:
    id: int
    total: int


def response(order):
    """The body of GET /orders/ID."""
    return json.dumps(asdict(order))
''',
        "test_orders.py": """\
import json
import unittest

from orders import Order, response


class Responses(unittest.TestCase):
    def test_total(self):
        self.assertEqual(json.loads(response(Order(7, 1250)))["total"], 1250)
""",
    },
    "checkout": {
        ".zenmesh.toml": _PROJECT_FILE,
        "checkout.py": """\
def button(order):
    return f"Pay {order['total'] / 100:.2f}"
""",
        "test_checkout.py": """\
import unittest

from checkout import button


class Buttons(unittest.TestCase):
    def test_button(self):
        self.assertEqual(button({"id": 7, "total": 1250}), "Pay 12.50")
""",
    },
    "invoices": {
        ".zenmesh.toml": _PROJECT_FILE,
        "invoices.py": """\
def line(order):
    return f"Order {order['id']}: {order['total'] / 100:.2f}"
""",
        "test_invoices.py": """\
import unittest

from invoices import line


class Lines(unittest.TestCase):
    def test_line(self):
        self.assertEqual(line({"id": 7, "total": 1250}), "Order 7: 12.50")
""",
    },
}

PLAN_FILE = """\
[steps.api]
type = "orders-dev"
text = "Add the field currency to each order. Its default is EUR."

[steps.checkout]
type = "coder"
repo = "checkout"
needs = ["api"]
text = "Show the currency of the order on the button."

[steps.invoices]
type = "coder"
repo = "invoices"
needs = ["api"]
text = "Print the currency of the order on each line."
"""
