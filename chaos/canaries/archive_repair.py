"""An injected bug in the repair of a damaged archive of shared tasks."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.storage.shared_archive import MemorySharedArchive, SharedArchive


def _replaces_only_tasks(archive: MemorySharedArchive, copy: SharedArchive) -> None:
    if archive.damage:
        with copy._writer as database:
            database.execute("DELETE FROM effects")
    MemorySharedArchive._replace_with(archive, copy)


class RepairLosesRecords(Rules):
    """Injected bug: a repair restores the tasks, but not their steps and once-only records."""

    def booted(self, process: Running) -> None:
        if "_replace_with" not in vars(archive := process.host.shared_archive):
            plant(archive._replace_with, _replaces_only_tasks)
