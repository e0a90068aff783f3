"""Releases: immutable copies of the code of Python workers.

`lend` and `reload` copy a worker's code, and start a process from the copy in the pool's sandbox. Only if that
process becomes ready, and the copy would break no unfinished task, does it become the pool's current release.

    probe.py          asks the worker's interpreter where its modules are
    contents.py       selects the files that belong in a release
    private_keys.py   recognizes the files that must not be copied
    store.py          writes, records and deletes releases
    startup.py        tests that a worker starts
    deployment.py     decides which pools get a new release
    release_check.py  refuses a release that would break an unfinished task
    waiting_tasks.py  reads those tasks
    task_replays.py   compares their replays on the new and the old release
    replay_process.py runs the replays
    source_watch.py   warns if the source files differ from a release

`zenmesh/common/release_imports.py` makes a worker process import from its release.
"""
