"""The commit of each release, oldest first."""

from zenmesh.common.version import OLDEST_SUPPORTED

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
    "0.11": "91bf864",
    "0.12": "c7694bc",
}
PREVIOUS = OLDEST_SUPPORTED  # the only older release that a node works with
