"""Reports a failed command with a one-line message (what failed, why, what to do) and an exit code, but no traceback.

| exit | kind | |
|---|---|---|
| 1 | failed | the operation ran and failed |
| 2 | usage | the command line, a setting or a file in the home is invalid |
| 3 | not_running | no node is running for this home |
| 4 | not_member | this home does not belong to a federation |
| 5 | no_quorum | too few members are reachable |
| 6 | rejected | the federation rejected the operation |
| 7 | storage | the disk failed, or stored data is corrupt |
| 8 | busy | a temporary condition: another process, or a network that is not up yet |

The message is printed to standard error. With `--json`, one object is printed to standard output instead, so that a
program that requested JSON always finds it there:

    {"error": {"kind": "not_running", "code": 3, "message": "…", "error_code": "not_running", "retry_after_s": null}}
"""

from __future__ import annotations

import sys

from frontends.cli.asking import print_json
from frontends.text.complaints import FailureReport
from wire.text import clean
from zenmesh.codes import code_in


def tell(complaint: FailureReport, as_json: bool) -> int:
    """Print the failure to the appropriate stream, and return the exit code."""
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
