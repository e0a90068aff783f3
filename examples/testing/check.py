"""Judges a run of billing.json: each order has its receipt, and was charged exactly once."""

import json
import os
import sys
from pathlib import Path

charges = Path(os.environ["CHAOS_DIR"], "charges.txt").read_text().split()
problems = []
for task in json.load(sys.stdin)["tasks"]:
    order = task["input"]["order"]
    if task["result"] != f"receipt for {order}":
        problems.append(f"order {order} has no receipt: {task['error']}")
    if charges.count(order) != 1:
        problems.append(f"order {order} was charged {charges.count(order)} times")
sys.exit("\n".join(problems) or 0)
