"""Restores and saves the git state of a task's repository.

This program runs in the sandbox, in the repository's top directory. It has three commands:

    restore   recreates the history, the base commit, and the agent's earlier commits, branches, stashes and worktrees
    update    resets an existing repository to match a new tree, keeping its objects and index, then runs `restore`
    collect   records what the agent did with git. It takes no lock and changes nothing that git reads

The data is in `.git/zenmesh`; `zenmesh.files.git.commits` describes it. This program imports only the standard
library, so that it starts quickly. Bytes are represented as Latin-1 strings throughout.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

DATA = Path(".git/zenmesh")
BASE, BASE_REF = "base", "refs/zenmesh/base"
MAX_COMMITS, MAX_SIZE = 1000, 1 << 30

_IMPORT = "refs/zenmesh/import"
_SUBMODULE, _LINK, _GONE = "160000", "120000", "000000"
_EMPTY = "e69de29bb2d1d6434b8b29ae775ad8c2e48c5391"  # the object ID of an empty file
_SETTINGS = "core.hooksPath=/dev/null", "core.fsmonitor=", "core.splitIndex=false", "log.showSignature=false"
_FIXED = {"NAME": "agent", "EMAIL": "agent@localhost", "DATE": "946684800 +0000"}

Record = dict[str, Any]


class GitFailed(Exception):
    """A git command failed. The message is shown to users."""


def _git(*arguments: str, stdin: str = "", check: bool = True, **variables: str) -> str:
    """Run git and return its output without the final newline.

    If `check` is false, a failure returns an empty string rather than raising an exception.
    """
    command = ["git", *(word for setting in _SETTINGS for word in ("-c", setting)), *arguments]
    done = subprocess.run(
        [word.encode("latin-1") for word in command],
        input=stdin.encode("latin-1"),
        capture_output=True,
        env=os.environ | variables,
        check=False,
    )
    if done.returncode and check:
        raise GitFailed(" ".join(done.stderr.decode(errors="replace").split())[:300])
    return "" if done.returncode else done.stdout.decode("latin-1").removesuffix("\n")


def _names(output: str) -> list[str]:
    return output.split("\0")[:-1]


def _joined(paths: Iterable[str]) -> str:
    return "".join(f"{path}\0" for path in paths)


def _read(name: str) -> Record:
    record: Record = json.loads((DATA / name).read_bytes()) if (DATA / name).exists() else {}
    return record


def _on_disk(path: str) -> Path:
    return Path(os.fsdecode(path.encode("latin-1")))


# restore


def _restore() -> None:
    """Rebuild the task's git history, starting from a repository that has only a single commit.

    This restores the borrower's history, and the commits and refs that the agent created in earlier turns.
    """
    sent, work = _read("sent.json"), _read("work.json")
    history, branch = sent.get("history"), sent.get("branch", "refs/heads/main")
    base = _add_history(sent["head"], history) if history else _first_commit(sent.get("base", ()))
    refs = {BASE_REF: base, **(history["refs"] if history else {}), **({branch: base} if branch else {})}
    _git("update-ref", "-d", "refs/heads/main")
    _git("update-ref", "--stdin", stdin="".join(f"update {name} {tip}\n" for name, tip in refs.items()))
    _check_out(branch or base)
    try:
        if work.get("commits") or work.get("refs"):
            _add_work(work, base)
    finally:
        _git("read-tree", "--reset", "HEAD")  # `git reset` would read old entries, whose objects may be dropped
        _git("update-index", "-q", "--refresh")
        if history:
            _adjust_index(history)
    if work.get("forced") and (forced := set(work["forced"]) & set(_names(_git("ls-files", "-z", "--deleted")))):
        _git("checkout-index", "-u", "-z", "--stdin", stdin=_joined(forced))


def _add_history(head: str, history: Record) -> str:
    for pack in DATA.glob("pack-*"):
        pack.rename(Path(".git/objects/pack", pack.name))
    if history["shallow"]:
        Path(".git/shallow").write_text("".join(f"{one}\n" for one in history["shallow"]))
    Path(".git/info/attributes").write_text("* -filter -ident -working-tree-encoding\n")
    if history["autocrlf"]:
        _git("config", "core.autocrlf", "input")
    if history["default"]:
        _git("symbolic-ref", "refs/remotes/origin/HEAD", history["default"])
    return head


def _first_commit(changes: list[list[str]]) -> str:
    """Return the ID of a root commit whose tree is HEAD's tree with `changes` applied."""
    if not changes:
        return _git("rev-parse", "HEAD")
    first = _parse_commit(_git("cat-file", "commit", "HEAD") + "\n")
    return _import_commits([first | {"id": "first", "changes": changes}], "HEAD")["first"]


def _add_work(work: Record, base: str) -> None:
    ids = _import_commits(work["commits"], base)

    def now(one: str) -> str:
        return one if one.startswith("refs/") else ids.get(one) or _known(one, base)

    for name, tip in work["refs"].items():
        _git("update-ref", name, now(tip), check=False)  # may clash with a new branch of the borrower
    if _git("rev-parse", "-q", "--verify", now(work["head"]), check=False):
        _check_out(now(work["head"]))
    for one, message in work["stashes"]:
        _git("stash", "store", "-m", message, now(one))
    for tree in work["worktrees"]:
        if (_on_disk(path := tree["path"]) / ".git").is_file():  # its ignored directory remains from the last turn
            shutil.rmtree(_on_disk(path))
        _git("worktree", "add", "-f", "--", path, now(tree["head"]).removeprefix("refs/heads/"))
        if tree["uncommitted"]:
            _git("-C", path, "read-tree", "--reset", "-u", now(tree["uncommitted"]))
            _git("-C", path, "reset", "-q")


def _known(one: str, base: str) -> str:
    return base if one == BASE else _git("rev-parse", "-q", "--verify", f"{one}^{{commit}}", check=False) or base


def _check_out(head: str) -> None:
    _git(*(("symbolic-ref",) if head.startswith("refs/") else ("update-ref", "--no-deref")), "HEAD", head)


def _adjust_index(history: Record) -> None:
    tracked = {row.partition("\t")[2]: row[:6] for row in _names(_git("ls-files", "-z", "--stage"))}
    absent = [path for path, mode in tracked.items() if mode == _SUBMODULE and not os.path.lexists(_on_disk(path))]
    hidden = tracked.keys() & {*history["hidden"], *absent}
    _git("update-index", "-z", "--skip-worktree", "--stdin", stdin=_joined(hidden))
    if added := [path for path in history["added"] if path not in tracked and os.path.lexists(_on_disk(path))]:
        options = "--intent-to-add", "--force", "--pathspec-from-file=-", "--pathspec-file-nul"
        _git("--literal-pathspecs", "add", *options, stdin=_joined(added), check=False)


def _import_commits(commits: list[Record], base: str) -> dict[str, str]:
    """Recreate `commits`, and map each old commit ID to the new one. Unchanged commits keep their IDs."""
    marks: dict[str, str] = {}
    base_tree = _git("rev-parse", f"{base}^{{tree}}")

    def lines(mark: str, commit: Record) -> Iterator[str]:
        yield from (f"reset {_IMPORT}", f"commit {_IMPORT}", f"mark {mark}")
        yield from (f"author {commit['author']}", f"committer {commit['committer']}", _data(commit["message"]))
        for at, parent in enumerate(commit["parents"]):
            yield f"{'merge' if at else 'from'} {marks.get(parent) or _known(parent, base)}"
        marks[commit["id"]] = mark
        if not commit["parents"] and not commit.get("alone"):
            yield f'M 040000 {base_tree} ""'
        yield from (f"D {_quoted(path)}" for path, mode, _ in commit["changes"] if mode == _GONE)
        yield from (f"M {_SUBMODULE} {one} {_quoted(path)}" for path, one in commit.get("submodules", ()))
        for path, mode, file in commit["changes"]:
            if mode != _GONE:
                yield from (f"M {mode} inline {_quoted(path)}", _data(_content(path, mode, file)))

    stream = [line for number, commit in enumerate(commits, 1) for line in lines(f":{number}", commit)]
    stream += [f"get-mark {mark}" for mark in marks.values()]
    ids = _git("fast-import", "--quiet", "--force", stdin="".join(f"{line}\n" for line in stream)).split()
    _git("update-ref", "-d", _IMPORT)
    return dict(zip(marks, ids, strict=True))


def _content(path: str, mode: str, file: str) -> str:
    """Return the content of the changed file `path`.

    If `file` is not empty, the content is read from the file with that name in `.git/zenmesh`. Otherwise, it is read
    from the working tree.
    """
    if not file and mode == _LINK:
        return os.readlink(path.encode("latin-1")).decode("latin-1")
    return (DATA / file if file else _on_disk(path)).read_bytes().decode("latin-1")


def _data(text: str) -> str:
    return f"data {len(text)}\n{text}"


def _quoted(path: str) -> str:
    return '"' + path.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


# update


def _update() -> None:
    """Update a reused repository for a new turn, as described by `update.json`.

    The working tree must already contain the new files. In `update.json`, `commit` is the commit to start from, and
    `changes` is the diff from that commit to the new files.
    """
    orders, top, packs = _read("update.json"), Path(".git"), Path(".git/objects/pack")
    used = [path for path in top.iterdir() if path.name not in ("objects", "index", DATA.name)]
    used += [path for name in (*orders["dropped"], "multi-pack-index") for path in packs.glob(f"{name}*")]
    for path in (*used, *top.glob("objects/info/*")):
        (shutil.rmtree if path.is_dir() and not path.is_symlink() else os.unlink)(path)
    for directory in ("info", "refs/heads"):
        (top / directory).mkdir(parents=True)
    for name, text in orders["settings"].items():
        (top / name).write_bytes(text.encode("latin-1"))
    for file in (main := top / "refs/heads/main", DATA / "commit"):
        file.write_text(orders["commit"] + "\n")
    if orders["changes"]:
        commit = _first_commit(orders["changes"])
        for file in (main, DATA / "commit"):
            file.write_text(commit + "\n")
    # An unchanged entry keeps its marks: skip-worktree, assume-unchanged, and intent-to-add, which looks empty.
    rows = _names(_git("ls-files", "-z", "-v", "--stage"))
    if marked := [row.partition("\t")[2] for row in rows if row[0] != "H" or row.startswith(_EMPTY, 9)]:
        _git("update-index", "-z", "--force-remove", "--stdin", stdin=_joined(marked))
    _restore()


# collect


def _collect() -> None:
    """Save the agent's commits and refs to `work.json`, and delete saved blobs that are no longer referenced."""
    with tempfile.TemporaryDirectory() as scratch:
        os.environ["GIT_ALTERNATE_OBJECT_DIRECTORIES"] = os.path.abspath(".git/objects")
        os.environ["GIT_OBJECT_DIRECTORY"] = scratch
        try:
            work = _read_work(Path(scratch, "index"))
        except GitFailed as error:
            work = {"problem": str(error)}
    files = {file for commit in work.get("commits", ()) for _, _, file in commit["changes"]}
    _write("work.json", json.dumps(work).encode())
    for file in DATA.glob("blob-*"):
        if file.name not in files:
            file.unlink()


def _read_work(index: Path) -> Record:
    if not (base := _git("rev-parse", "-q", "--verify", BASE_REF, check=False)):
        raise GitFailed(f"the agent removed {BASE_REF}, which marks its starting commit")
    sent = (_read("sent.json").get("history") or {}).get("refs", {})
    head = _git("symbolic-ref", "-q", "HEAD", check=False) or _git("rev-parse", "HEAD")
    refs = {}
    for row in _git(
        "for-each-ref", "--format=%(refname) %(objectname) %(*objectname)", "refs/heads", "refs/tags"
    ).split("\n"):
        name, tip, peeled = row.split(" ") if row else ("", "", "")
        if name and (name == head or sent.get(name) != tip):
            refs[name] = peeled or tip
    if head in refs and (merge := _unfinished_merge(index)):
        refs[head] = merge
    rows = _git("log", "-g", "--format=%H %gs", "refs/stash", "--", check=False).split("\n")
    stashes = [(row[:40], row[41:][:1000]) for row in reversed(rows) if row]
    trees = list(_worktrees(index))
    tips = [
        head,
        *refs.values(),
        *(one for one, _ in stashes),
        *(tree["uncommitted"] or tree["head"] for tree in trees),
    ]
    revisions = "".join([*(f"{tip}\n" for tip in tips), *(f"^{tip}\n" for tip in (base, *sent.values()))])
    options = "--topo-order", "--reverse", "--ignore-missing", f"--max-count={MAX_COMMITS + 1}"
    if len(ids := _git("rev-list", *options, "--stdin", stdin=revisions).split()) > MAX_COMMITS:
        raise GitFailed(f"the agent created more than {MAX_COMMITS} commits")
    alone = {_git("rev-parse", "-q", "--verify", f"{one}^3", check=False) for one, _ in stashes}

    def spelled(one: str) -> str:
        return BASE if one == base else one

    commits = _read_commits(ids, base, alone)
    added = _names(_git("diff-index", "--cached", "-z", "--name-only", "--diff-filter=A", base, "--"))
    return {
        "commits": [commit | {"parents": list(map(spelled, commit["parents"]))} for commit in commits],
        "head": spelled(head),
        "refs": {name: spelled(tip) for name, tip in refs.items()},
        "stashes": stashes,
        "worktrees": [tree | {"head": spelled(tree["head"])} for tree in trees],
        "forced": sorted(set(added).intersection(_names(_git("ls-files", "-z", "-ci", "--exclude-standard"))))
        if added
        else [],
    }


def _unfinished_merge(index: Path) -> str:
    """Return a commit that completes the agent's unfinished merge, or "" if no merge is in progress.

    The commit contains the current tracked files, and is not stored in the repository.
    """
    heads, message = Path(".git/MERGE_HEAD"), Path(".git/MERGE_MSG")
    if not (heads.is_file() and message.is_file()):
        return ""
    shutil.copy2(".git/index", index)
    _git("add", "--update", GIT_INDEX_FILE=str(index))
    tree = _git("write-tree", GIT_INDEX_FILE=str(index))
    parents = [word for one in ("HEAD", *heads.read_text("latin-1").split()) for word in ("-p", one)]
    text = _git("stripspace", "--strip-comments", stdin=message.read_text("latin-1"))
    return _git("commit-tree", *parents, tree, stdin=f"{text}\n")


def _worktrees(index: Path) -> Iterator[Record]:
    """Yield the agent's additional worktrees.

    Each worktree's uncommitted changes are captured in a commit that is not stored in the repository.
    """
    top = os.fsencode(os.getcwd()).decode("latin-1") + "/"
    for block in _git("worktree", "list", "--porcelain").split("\n\n")[1:]:
        fields = dict(row.partition(" ")[::2] for row in block.split("\n"))
        path, tip, uncommitted = fields["worktree"], fields.get("HEAD", "").lstrip("0") and fields["HEAD"], None
        if not tip:
            continue
        if (_on_disk(path) / ".git").is_file():
            index.unlink(missing_ok=True)
            own = _on_disk(path) / _on_disk(_git("-C", path, "rev-parse", "--git-path", "index"))
            if own.exists():
                shutil.copy2(own, index)
            _git("-C", path, "add", "-A", check=False, GIT_INDEX_FILE=str(index))
            tree = _git("-C", path, "write-tree", check=False, GIT_INDEX_FILE=str(index))
            if tree and tree != _git("rev-parse", f"{tip}^{{tree}}"):
                message = "Add what the agent left uncommitted in its worktree\n"
                uncommitted = _git("commit-tree", "-p", tip, tree, stdin=message)
        yield {"path": path.removeprefix(top), "head": fields.get("branch", tip), "uncommitted": uncommitted}


def _read_commits(ids: list[str], base: str, alone: set[str]) -> list[Record]:
    commits, blobs = [], list[str]()
    for one, text in zip(ids, _contents(ids), strict=True):
        commit = _parse_commit(text.decode("latin-1")) | {"id": one, "changes": [], "submodules": []}
        commit["alone"] = one in alone and not commit["parents"]
        start = "--root" if commit["alone"] else (commit["parents"] or [base])[0]
        rows = _names(_git("diff-tree", "-r", "-z", "--no-commit-id", "--ignore-submodules=none", start, one))
        for row, path in zip(rows[::2], rows[1::2], strict=True):
            _, mode, _, blob, _ = row.split()
            if mode == _SUBMODULE:
                commit["submodules"].append((path, blob))
            else:
                commit["changes"].append((path, mode, "" if mode == _GONE else f"blob-{blob}"))
                blobs += [blob] * (mode != _GONE)
        commits.append(commit)
    sizes = _git("cat-file", "--batch-check=%(objectsize)", stdin="".join(f"{blob}\n" for blob in blobs)).split()
    if not all(map(str.isdigit, sizes)) or sum(map(int, sizes)) > MAX_SIZE:
        raise GitFailed(f"the files in the agent's commits are corrupt or larger than {MAX_SIZE >> 30} GiB")
    new = [blob for blob in set(blobs) if not (DATA / f"blob-{blob}").exists()]
    for blob, text in zip(new, _contents(new), strict=True):
        _write(f"blob-{blob}", text)
    return commits


def _parse_commit(text: str) -> Record:
    head, _, message = text.partition("\n\n")
    rows = [row.partition(" ")[::2] for row in head.split("\n")]
    people = {role: dict(rows).get(role, "") for role in ("author", "committer")}
    return people | {"parents": [value for key, value in rows if key == "parent"], "message": message}


def _contents(ids: list[str]) -> Iterator[bytes]:
    with subprocess.Popen(["git", "cat-file", "--batch"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for one in ids:
            process.stdin.write(f"{one}\n".encode())
            process.stdin.flush()
            if len(head := process.stdout.readline().split()) != 3:
                raise GitFailed(f"git object {one} is corrupt")
            yield process.stdout.read(int(head[2]) + 1)[:-1]


def _write(name: str, content: bytes) -> None:
    (DATA / "new").write_bytes(content)
    (DATA / "new").rename(DATA / name)


if __name__ == "__main__":
    for variable in [name for name in os.environ if name.startswith("GIT_")]:
        del os.environ[variable]
    os.environ |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_NOSYSTEM": "1", "GIT_OPTIONAL_LOCKS": "0"}
    os.environ |= {f"GIT_{role}_{part}": _FIXED[part] for role in ("AUTHOR", "COMMITTER") for part in _FIXED}
    os.environ |= {"GIT_NO_REPLACE_OBJECTS": "1", "LC_ALL": "C"}
    try:
        os.chdir(sys.argv[2])
        {"restore": _restore, "update": _update, "collect": _collect}[sys.argv[1]]()
    except (GitFailed, OSError) as failure:
        sys.exit(str(failure))
