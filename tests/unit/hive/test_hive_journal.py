"""The journal forgets only the requests that the hive deleted long ago."""

from __future__ import annotations

from contextlib import closing

from frontends.hive.journal import KEEP_S, Journal


def test_retention_counts_from_the_last_deletion(tmp_path):
    ids = ("stored", "deleted", "restored")

    def left(now, *stored):
        with closing(Journal(tmp_path / "hive.db")) as journal:
            journal.prune(stored, now)
            return tuple(filter(journal.get, ids))

    with closing(Journal(tmp_path / "hive.db")) as journal:
        for id_ in ids:
            journal.put(id_, {"state": "DONE"})
    assert left(0, "stored") == ids
    assert left(KEEP_S, "stored", "restored") == ids
    assert left(KEEP_S + 1, "stored") == ("stored", "restored")
    assert left(9 * KEEP_S) == ("stored",), "one look at an empty hive, after a long pause, forgets nothing new"
