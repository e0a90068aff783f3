"""The released commits, and the manual's table of what each release added."""

from consensus.governance.state import RULES_SINCE
from mesh.protocol.features import Feature

COMMITS = {
    "0.1": "8eff742",
    "0.2": "5b0be0d",
    "0.3": "df3967e",
    "0.4": "ae92933",
    "0.5": "492ce47",
    "0.6": "5b59583",
    "0.7": "fae74d2",
    "0.8": "456f792",
    "0.9": "14a087f",
    "0.10": "c848ad0",
}
_BEFORE_FEATURES = {"0.1": "shared memory; decisions", "0.2": "tasks; migration"}


def table() -> str:
    """Return a row for each release, with the rules and the features that it was the first to know."""
    rows = ["| Version | Rules | Features that require it |", "|---|---|---|"]
    for release in dict.fromkeys([*COMMITS, *(one.since for one in Feature)]):
        name = f"{release} (`{COMMITS[release]}`)" if release in COMMITS else release
        rules = ", ".join(str(number) for number, since in RULES_SINCE.items() if since == release)
        uses = "; ".join(one.use for one in Feature if one.since == release)
        rows.append(f"| {name} | {rules} | {_BEFORE_FEATURES.get(release, uses)} |")
    return "\n".join([*rows, ""])
