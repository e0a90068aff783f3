"""Every `.zenmeshignore` between the top of a repository and a file holds. One that is in doubt stops the send."""

from __future__ import annotations

import json
import os
import re
import sys
from contextlib import nullcontext
from dataclasses import asdict
from types import SimpleNamespace

import pytest

from bootstrap.system import git_variables
from tests.support.outcomes import mentions, raises
from tests.support.trees import LentDirectory, MemoryChunks, repository, sh, write
from zenmesh import UsageError, files
from zenmesh.client.submission import file_fields
from zenmesh.codes import code_in
from zenmesh.coding.change_requests.commit_packing import rows_of
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.common.manifest import Kind
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.git_sending import add_git
from zenmesh.files.borrower.patch import Patch, Target
from zenmesh.files.borrower.withdrawn import newly_excluded_files

NAME = ".zenmeshignore"
SHOP = {
    NAME: "billing/customers.csv\n*.key\n",
    f"billing/eu/{NAME}": "/rates\n!*.key\n",
    **dict.fromkeys(("billing/app.py", "billing/rates", "billing/eu/vat.py"), "public\n"),
    **dict.fromkeys(("billing/customers.csv", "billing/eu/rates", "billing/eu/a.key"), "PRIVATE\n"),
}
PUBLIC = {"billing/app.py", "billing/rates", "billing/eu/vat.py"}
SENDS = pytest.mark.parametrize("send", [files.send_repository, files.send_directory])


def ignore(_warning: str) -> None: ...


def sent_by(send, directory, *more) -> set[str]:
    root = send(directory, store := MemoryChunks(), ignore, *more)
    paths = (os.fsdecode(one.path) for one in files.entries_of(root, store) if one.kind is not Kind.DIRECTORY)
    return {path for path in paths if not path.endswith(NAME) and not path.startswith(".git")}


def lent_project(top) -> set[str]:
    rows = rows_of(OwnRepository(top), "HEAD")[0]
    return {os.fsdecode(row.path) for row in rows if row.id and not row.path.endswith(NAME.encode())}


@pytest.fixture
def shop(tmp_path):
    return repository(tmp_path.resolve() / "shop", SHOP)


@pytest.mark.matrix
@SENDS
@pytest.mark.parametrize("sparse", [False, True], ids=["on the disk", "only in git"])
def test_each_ignore_file_applies_whichever_directory_is_sent(shop, send, sparse):
    if sparse:
        sh(shop, f"git sparse-checkout set --no-cone '/*' '!{NAME}'; test ! -e {NAME}")
    for inner in ("", "billing/", "billing/eu/"):
        assert {inner + path for path in sent_by(send, shop / inner)} == {p for p in PUBLIC if p.startswith(inner)}


def test_each_ignore_file_applies_to_a_lenders_project(shop):
    assert lent_project(shop) == PUBLIC


@pytest.mark.long
def test_nested_ignore_file_applies_to_the_history(shop):
    sh(shop, f"git rm -q {NAME} billing/eu/rates; git commit -qm less")
    root = files.send_repository(shop, store := MemoryChunks(), ignore)
    with pytest.raises(files.DirectoryError, match="--history would send billing/eu/rates,"):
        add_git(root, store, ignore, history=True)


@pytest.mark.long
def test_rules_reach_into_a_submodule_and_not_into_a_worktree(shop, tmp_path):
    repository(tmp_path / "lib", {"a.key": "PRIVATE", "b": "b"})
    sh(shop, f"git submodule -q add ../lib; git worktree add -q trees/one; echo trees >> {NAME}")
    assert sent_by(files.send_repository, shop / "lib") == {"b"}
    assert sent_by(files.send_repository, shop / "trees/one") == PUBLIC


def test_git_ignored_ignore_file_applies_in_an_included_directory(shop):
    write(shop, {".gitignore": f"{NAME}\ndata/\n", f"data/{NAME}": "b", "data/a": "", "data/b": ""})
    write(shop, {f"new/{NAME}": "c", "new/c": ""})
    assert sent_by(files.send_repository, shop, (), ["data"]) == {*PUBLIC, "data/a"}


@SENDS
def test_ignore_file_applies_in_a_directory_that_an_exclude_reincludes(shop, send):
    write(shop, {NAME: "eu/"})
    assert "billing/eu/vat.py" in (sent := sent_by(send, shop, ["!eu/"]))
    assert "billing/eu/rates" not in sent


@pytest.mark.long
@SENDS
def test_an_excluded_directory_is_refused_and_not_searched(shop, send):
    sh(shop, f"echo eu/ >> {NAME}; touch billing/eu/{NAME}.txt")
    assert sent_by(send, shop) == PUBLIC - {"billing/eu/vat.py"}
    sh(shop, f"rm billing/eu/{NAME}.txt")
    with raises(files.DirectoryError, f"shop/{NAME}", "all of billing/eu/"):
        sent_by(send, shop / "billing/eu")


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "cause"),
    [
        (f"ln -s gone {NAME}", "broken symlink|not a regular file"),
        (f"mkdir {NAME}; touch {NAME}/a", "is a directory|is not a regular file"),
        (f"mkfifo {NAME}", "a named pipe"),
        (f"ln -s {NAME} {NAME}", "Too many levels of symbolic links|is not a regular file"),
        (f"printf 'a\\0\\n\\0' > {NAME}", "not UTF-8 text: save it"),
        (f"printf 'caf\\351' > {NAME}", "not UTF-8 text: save it"),
        (f"printf '\\377\\376a\\0' > {NAME}", "not UTF-8 text: save it"),
        (f"printf 'caf\\357\\277\\275' > {NAME}", "line 1 contains a replacement character"),
        (f"printf 'a\\nb\\302\\240' > {NAME}", "line 2 contains a no-break space"),
        (f"printf '%s' 'eu\\rates' > {NAME}", "a backslash"),
        (f"printf '%s' 'eu\\*' > {NAME}", "a backslash"),
        (f"echo '  rates' > {NAME}", "a leading space"),
        (f"echo 'rates # ours' > {NAME}", "a trailing comment"),
        (f"echo '\"rates\" ' > {NAME}", "quotes"),
        (f"echo ../rates > {NAME}", "matches nothing"),
        (f"echo eu//rates > {NAME}", "a path with //"),
        (f"echo '*.{{csv,key}}' > {NAME}", "a list in braces"),
        *(
            (f"touch '{name}'", "misnamed ignore file")
            for name in (f"{NAME}.txt", f"{NAME} ", NAME[1:], ".zenmeshingore")
        ),
    ],
)
def test_invalid_ignore_file_stops_the_send(shop, script, cause):
    sh(shop / "billing", script)
    for send, inner in (
        (files.send_repository, ""),
        (files.send_directory, "billing"),
        (files.send_repository, "billing/eu"),
    ):
        with pytest.raises(files.DirectoryError, match=f"shop/billing/.*({cause})"):
            sent_by(send, shop / inner)
    if "mkfifo" not in script:
        sh(shop, "git add -A; git commit -qm rules")
        with pytest.raises(files.DirectoryError, match=cause):
            lent_project(shop)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("file", "sent"), [(".gitignore", "billing"), ("billing/.gitignore", ""), (".git/info/exclude", "")]
)
def test_git_rules_in_utf16_stop_the_send_if_they_may_cover_an_untracked_file(shop, file, sent):
    (shop / file).parent.mkdir(exist_ok=True)
    (shop / file).write_bytes(b"*.log\n" + "notes.txt\r\n".encode("utf-16-le"))  # as PowerShell's >> appends
    sh(shop, "git add -A; git commit -qm rules --allow-empty")
    assert sent_by(files.send_repository, shop / sent)
    write(shop, {"billing/notes.txt": "PRIVATE"})
    with raises(files.DirectoryError, file, "save it with UTF-8"):
        sent_by(files.send_repository, shop / sent)


@pytest.mark.parametrize(
    "data",
    [
        "# ü\r\ncafé \r\n\r\n\\[id\\]".encode("utf-8-sig"),
        "  # a\\b\u00a0\rcafe\u0301\t\r\\[id]\r".encode(),
        b"caf?\n./?id]\n",
    ],
)
def test_ignore_file_is_read_in_common_encodings(tmp_path, data):
    others = {"a", f"{NAME}.example", f"{NAME}~", f".#{NAME}", f".{NAME}.swp", "zenmesh_ignore.py"}
    write(tmp_path, dict.fromkeys(("café", "[id]", *others), ""))
    (tmp_path / NAME).write_bytes(data)
    assert sent_by(files.send_directory, tmp_path) == {name for name in others if not name.endswith(NAME)}


@pytest.mark.long
@pytest.mark.parametrize(
    "script",
    [
        f"mkdir new new/{NAME}; touch new/{NAME}/a",
        f"touch {NAME}.txt",
        "echo other > conf/real/rules",
        "rm conf/real/rules",
        "ln -sfn . conf/now",
    ],
)
def test_result_cannot_break_or_change_an_ignore_file(shop, tmp_path, script):
    write(shop, {"conf/real/rules": "rates"})
    sh(shop, f"ln -s real conf/now; ln -s conf/now/rules link; ln -sf link {NAME}")
    loan = LentDirectory(shop, tmp_path / "task")
    loan.turn(script)
    assert not Patch.stored(loan.sent, loan.result, loan.store, Target.BOTH).edits
    assert loan.apply() == []
    assert loan.told[-1].endswith("left out")


def test_absolute_path_pattern_stops_the_send(shop):
    sh(shop / "billing", f"echo '{shop}/billing/eu/*.py' > {NAME}")
    with raises(files.DirectoryError, "line 1", "a path", "write /eu/*.py"):
        sent_by(files.send_repository, shop)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("pattern", "advice"),
    [
        ("SHOP/billing/app.py", "write /billing/app.py"),
        ("~/shop/billing/", "write /billing"),
        ("shop/billing/*.py", "write /billing/*.py"),
        ("./shop/*.csv", "write /*.csv"),
        ("../billing", "only within their directory"),
        ("billing//app.py", "remove the extra characters"),
        ("billing/.", "remove the extra characters"),
        ("*.{py,csv}", "[{] for a literal brace"),
        ("#*#", "write \\#"),
        *((fine, "") for fine in ("shop", "shop/", "./billing/", "/billing/new", "/tmp/", "shop/new", "{{name}}/a")),
    ],
)
def test_an_exclude_that_cannot_match_stops_the_send(shop, monkeypatch, pattern, advice):
    monkeypatch.chdir(shop.parent)
    monkeypatch.setenv("HOME", str(shop.parent))
    options = {"dir": "shop", "exclude": pattern.replace("SHOP", str(shop))}
    with pytest.raises(UsageError, match=f"{re.escape(advice)}( instead)?$") if advice else nullcontext():
        assert file_fields(SimpleNamespace(warn=ignore), options, None, MemoryChunks)["files"]


@pytest.mark.long
def test_an_accent_matches_in_a_locale_without_utf_8(tmp_path):
    write(tmp_path, {NAME: "café"})
    code = "from zenmesh.files.git.rules import *; text = ignore_file_of(Path())"
    code += "; assert Rules(ignore_files=(text,)).refused([b'caf\\xc3\\xa9'])"
    sh(tmp_path, f"LC_ALL=C PYTHONUTF8=0 '{sys.executable}' -", code.encode())


@pytest.mark.long
def test_no_result_changes_the_target_of_a_link_that_was_not_sent(shop, tmp_path):
    sh(shop, f"echo '*.csv' > billing/rules; ln -sf billing/rules {NAME}")
    loan = LentDirectory(shop / "billing", tmp_path / "task")
    loan.turn("echo > rules")
    assert loan.apply() == []
    assert code_in(loan.told[-1]) == "left_out"
    assert mentions(loan.told[-1], "rules ", "which files you send")


@pytest.mark.long
def test_send_record_from_an_earlier_release_keeps_its_rules(shop, tmp_path):
    loan = LentDirectory(shop, tmp_path / "task")
    loan.turn("true")
    note = asdict(origins.recall(loan.sent))
    del note["rules"]["other_ignore_files"]
    origins._place(loan.sent).write_text(json.dumps(note))
    (shop / NAME).unlink()
    assert "PRIVATE" not in loan.turn("cat billing/*.* billing/eu/*")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "withdrawn"),
    [
        ("echo more >> billing/app.py; rm billing/rates", ""),
        (f"echo app.py > billing/{NAME}", "billing/app.py"),
        ("echo 'notes\napp.py' > .gitignore", "notes"),
        ("git rm -q billing/app.py; echo app.py > .gitignore", ""),
        ("rm -rf ../shop", ""),
    ],
)
def test_files_excluded_after_a_send_are_reported(shop, script, withdrawn):
    root = files.send_repository(write(shop, {"notes": "mine"}), store := MemoryChunks(), ignore)
    sh(shop, script)
    assert newly_excluded_files(root, store) == withdrawn


@pytest.mark.long
def test_file_only_in_the_sent_history_can_be_excluded(tmp_path):
    sh(top := repository(tmp_path / "shop", {"a": "a", "old": "PRIVATE"}), "git rm -q old; git commit -qm less")
    root = add_git(files.send_repository(top, store := MemoryChunks(), ignore), store, ignore, history=True)
    write(top, {NAME: "old"})
    assert newly_excluded_files(root, store) == "old"
    write(top, {NAME: " old"})
    with pytest.raises(files.DirectoryError, match="a leading space"):
        newly_excluded_files(root, store)


@pytest.mark.long
@pytest.mark.parametrize(("name", "value"), [("XDG_CONFIG_HOME", "."), ("GIT_CONFIG_GLOBAL", "git/config")])
def test_global_rules_hold_when_an_mcp_client_hides_the_environment(shop, tmp_path, monkeypatch, name, value):
    from frontends.mcp.server import make_server  # slow to import

    write(tmp_path, {"git/config": f"[core]\nexcludesFile = {tmp_path}/rules\n", "rules": "notes", "shop/notes": ""})
    monkeypatch.delenv("GIT_CONFIG_GLOBAL")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv(name, str(tmp_path / value))
    git_variables.save(tmp_path, from_shell=True)
    monkeypatch.delenv(name)
    git_variables.save(tmp_path, from_shell=False)  # a service lacks the variable too
    make_server(str(tmp_path), None, shop)
    assert sent_by(files.send_repository, shop) == PUBLIC
    monkeypatch.delenv(name)
    git_variables.save(tmp_path, from_shell=True)
    make_server(str(tmp_path), None, shop)
    assert name not in os.environ


@pytest.mark.matrix
@pytest.mark.parametrize(
    "rules",
    [
        "secrets\n!src/",
        "secrets/\n!*.py",
        "*\n!*/\n!*.py",
        "*.key",
        "key[[:digit:]]\nkey[[:punct:]]",
        "src/[^/]*.py",
        "key[]-b]\nkey[\\!]",
        "src/***/a.py",
    ],
)
def test_pattern_excludes_what_git_would_ignore(tmp_path, rules):
    names = ("src/secrets/a.py", "src/a.py", "secrets/a.py", "new\nline/a.key", "key1", "key!", "keya", "keyz")
    write(tmp_path, {**dict.fromkeys(names, "x"), NAME: rules})
    sent = sent_by(files.send_directory, tmp_path)
    sh(tmp_path, f"git init -q; git ls-files -z --others --exclude-from={NAME} > .git/others")
    assert sent == set((tmp_path / ".git/others").read_text().split("\0")) - {NAME, ""} != set(names)


@pytest.mark.parametrize("pattern", ["key[[:number:]]", "key[9-0]"])
def test_a_pattern_that_matches_nothing_stops_the_send(tmp_path, pattern):
    with pytest.raises(files.DirectoryError, match="invalid pattern"):
        sent_by(files.send_directory, tmp_path, [pattern])
    write(tmp_path, {NAME: f"# keys\n{pattern}\n"})
    with raises(files.DirectoryError, "line 2", "matches nothing"):
        sent_by(files.send_directory, tmp_path)
