"""The plaintext of a file that git encrypts is never sent. The test filter is named git-crypt and rotates letters."""

import pytest

from tests.support.git_talk import Talk
from tests.support.outcomes import mentions
from tests.support.trees import repository, sh
from zenmesh import files
from zenmesh.codes import code_in

pytestmark = pytest.mark.long

UNLOCK = "for way in clean smudge; do git config filter.git-crypt.$way 'tr a-z n-za-m'; done"


@pytest.fixture
def vault(tmp_path):
    top = repository(tmp_path / "vault", {".gitattributes": "/app/*.key filter=git-crypt\n", "app/a": "a\n"})
    sh(top, f"{UNLOCK}; echo password > app/db.key; git add -A; git commit -qm key; echo password > app/new.key")
    return top


def has_left(talk):
    return any(b"password" in chunk for chunk in talk.store.chunks.values())


@pytest.mark.parametrize("history", [False, True])
def test_encrypted_file_is_reported_never_sent_and_kept_on_the_branch(vault, history):
    talk = Talk(vault)
    talk.turn("echo 1 >> app/a; git add -A; git commit -qm one", history=history)
    assert any(code_in(one) == "left_out" and mentions(one, "app/db.key", "is encrypted") for one in talk.told)
    talk.at_home("echo password 2 > app/db.key; git commit -qam rotate")
    talk.turn("echo 2 >> app/a; echo planted > app/db.key")
    talk.branch()
    assert talk.at_home("git diff --name-only HEAD fix").split() == talk.apply() == ["app/a"]
    assert not has_left(talk)


def test_include_sends_an_encrypted_file_from_a_subdirectory(vault):
    assert Talk(vault / "app").turn("ls; cat db.key", include=["db.key"]).split() == ["a", "db.key", "password"]


def test_submodule_is_withheld_once_it_is_decrypted(vault, tmp_path):
    top = repository(tmp_path / "shop", {"b": "b\n"})
    sh(top, "git submodule -q add ../vault; git commit -qm vault")
    assert Talk(top).turn("cat vault/app/db.key") == "cnffjbeq\n"
    sh(top / "vault", f"{UNLOCK}; rm app/db.key; git checkout -q .")
    assert Talk(top).turn("ls vault/app") == "a\n"


def test_directory_upload_omits_encrypted_files_and_keys(vault):
    talk = Talk(vault)
    talk.at_home("mkdir .git/git-crypt; echo password > .git/git-crypt/default")
    files.send_directory(vault, talk.store, talk.told.append, include=[".git"])
    assert any(code_in(one) == "left_out" and mentions(one, "app/db.key", "is encrypted") for one in talk.told)
    assert not has_left(talk)
    files.send_directory(vault, talk.store, talk.told.append, include=["db.key"])
    assert has_left(talk)
