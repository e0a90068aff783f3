"""Reports a failed command in one sentence (what happened, why, what to do) and an exit code, without a traceback.

| exit | kind | |
|---|---|---|
| 1 | failed | the operation ran and failed |
| 2 | usage | the command line, or a setting or file of the home, is wrong |
| 3 | not_running | no node serves this home |
| 4 | not_member | this home belongs to no federation |
| 5 | no_quorum | too few members are reachable |
| 6 | rejected | the federation refused the operation |
| 7 | storage | the disk failed, or stored data is damaged |
| 8 | busy | a temporary obstacle: another process, or a network that is not up yet |

A person reads the sentence on standard error. With `--json` it is one object on standard output instead, so that a
program that asked for JSON finds exactly one object there, whatever happens:

    {"error": {"kind": "not_running", "code": 3, "message": "…", "error_code": "not_running", "retry_after_s": null}}
"""

from __future__ import annotations

import sys

from frontends.cli.asking import print_json
from frontends.text.complaints import Complaint
from wire.text import clean
from zenmesh.codes import code_in


def tell(complaint: Complaint, as_json: bool) -> int:
    """Print the failure on the right stream, and return the exit code."""
    if as_json:
        error = {
            "kind": complaint.kind.name.lower(),
            "code": int(complaint.kind),
            "message": str(complaint.message),
            "error_code": code_in(complaint.message) or complaint.kind.name.lower(),
            "retry_after_s": complaint.retry_after_s,
        }
        print_json({"error": error})
    else:
        print(f"zenmesh: {clean(complaint.message)}", file=sys.stderr)
    return int(complaint.kind)
