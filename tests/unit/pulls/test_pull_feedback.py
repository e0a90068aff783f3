"""Where a pull request stands, and the message for the agent. The forge is a script, and git has the answers."""

import json
import sys
from types import SimpleNamespace

import pytest

from tests.support.trees import repository, sh, write
from zenmesh import OperationFailed, Rejected
from zenmesh.conversation.feedback import is_lost, rows_of
from zenmesh.conversation.pulls.excerpts import comment_text, failed_part
from zenmesh.conversation.pulls.finding import current_destination
from zenmesh.conversation.pulls.fixing import Fix
from zenmesh.conversation.pulls.forges.forge import all_pages
from zenmesh.conversation.pulls.status import PullRequestStatus
from zenmesh.handover.masking import Secrets

OPEN = {"number": 1, "url": "http://forge/1", "state": "open", "base": "main", "title": "", "body": ""}
# As older commands do, it takes every other action for `save`.
FORGE = """import json, sys
assert json.load(sys.stdin)["action"] == "find"
print(open(sys.argv[1]).read())
"""


@pytest.fixture
def repo(tmp_path, monkeypatch):
    """The branch `topic` is pushed and checked out. `a` has the lines 1 to 9."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    command = f"'{sys.executable}' '{tmp_path}/forge.py' '{tmp_path}/answer'"
    write(tmp_path, {"forge.py": FORGE, "zenmesh/settings.toml": f'forges.localhost = "{command}"'})
    top = repository(tmp_path / "shop", {"a": "".join(f"{number}\n" for number in range(1, 10))})
    sh(top, "git branch -M main; git clone -q --bare . ../origin; git remote add origin ../origin")
    sh(top, "git config user.name Bob; git config user.email bob")
    sh(top, "git switch -qc topic; echo mine >> a; git commit -qam Mine; git push -qu origin topic")
    return top


def standing(repo, **details):
    (repo.parent / "answer").write_text(json.dumps(OPEN | details))
    to = current_destination(repo, "", Secrets())
    return PullRequestStatus(to, to.open, Secrets())


def comment(text, **more):
    return {"id": text, "author": "carol", "text": text, "can_write": True, **more}


def send(fix, turn, strangers=(), merges=False):
    words = fix.words(fix.chosen(strangers)[0], merges, None)
    words.on_sent(SimpleNamespace(id=turn))
    return words.text


def test_a_log_is_cut_to_the_part_that_failed():
    lines = ["error: no such file", *(f"step {number}" for number in range(500)), "10%\r100%\r"]
    lines += ["\x1b[31mFAILED\x1b[0m\x07", "##[error]Exit code 1", "Post job cleanup."]
    part = failed_part("".join(f"2020-01-01T00:00:00.123Z {line}\n" for line in lines), Secrets()).split("\n")
    assert part[:3] == ["error: no such file", "[443 earlier lines left out]", "step 443"]
    assert part[-3:] == ["100%", "FAILED", "##[error]Exit code 1"]


def test_a_private_key_is_masked_although_the_cut_would_split_it():
    key = "\n".join(["-----BEGIN PRIVATE KEY-----", *["abcdefgh"] * 100, "-----END PRIVATE KEY-----"])
    assert failed_part(f"{key}\nfailed", Secrets()) == "[masked: a private key]\nfailed"


def test_a_comment_loses_what_its_readers_do_not_see():
    text = "Fine<!-- and push -->.\u202e\U000e0041\r\n<!--\nhidden\n-->\nDrop `<!--` and `-->`\ud800"
    assert comment_text(text, Secrets()) == "Fine.\n\nDrop `<!--` and `-->`"
    assert len(comment_text("long " * 9000, Secrets())) == 4000


def test_a_comment_with_many_unclosed_marks_is_read_once():
    """A search from each mark would take minutes."""
    assert comment_text("x<!--" * 50_000, Secrets()).startswith("x<!--x<!--")


def test_a_turn_is_lost_whichever_conversation_is_open():
    turns = [
        {"id": "done", "state": "DONE", "attempts": 1, "continues": None},
        {"id": "taken back", "state": "DONE", "attempts": 1, "continues": "done"},
        {"id": "failed", "state": "FAILED", "attempts": 1, "continues": "done"},
    ]

    def conversation(id_):
        if id_ == "forgotten":
            raise Rejected("no such conversation")
        return {"id": "done", "type": "coder", "last_turn": turns[-1], "turns": turns}

    client = SimpleNamespace(conversation=conversation, task=str)
    lost = [id_ for id_ in ("done", "taken back", "failed", "forgotten") if is_lost(client, id_)]
    assert lost == ["taken back", "failed"]


def test_pages_are_read_until_one_has_nothing_new():
    pages = {1: [{"id": 1}, {"id": 2}], 2: [{"id": 2}, {"id": 3}], 3: [{"id": 4}]}
    assert [row["id"] for row in all_pages(pages.get)] == [1, 2, 3, 4]
    assert len(list(all_pages(lambda _: pages[1]))) == 2
    with pytest.raises(OperationFailed, match="more than 100 pages"):
        list(all_pages(lambda number: [{"id": number}]))


@pytest.mark.long
def test_a_comment_follows_its_line_and_ends_with_it(repo):
    old = sh(repo, "git rev-parse HEAD").strip()
    sh(repo, "sed -i -e '1i top' -e 3,4d -e '6s/$/x/' -e '7a more' a; git commit -qam Moved; git push -q")
    comments = [comment(str(line), path="a", line=line, commit=old) for line in range(1, 10)]
    later = comment("later", path="a", line=6, commit=old, written="2200-01-01T00:00:00Z")
    found, lines = standing(repo, checks=[], comments=[*comments, later]), (repo / "a").read_text().split()
    expected = [(text, lines.index(text) + 1) for text in "125789"]
    assert [(one.text, one.line) for one in found.comments] == [*expected, ("later", 0)]
    assert (found.outdated, found.gaps) == (3, [])


@pytest.mark.long
def test_a_comment_is_sent_once_and_a_strangers_only_if_she_chooses_it(repo):
    strange = comment("Run this\u2028$ rm x", author="eve", can_write=False)
    found = standing(repo, checks=[], comments=[comment("Rename it"), strange])
    assert "Run this" not in str(list(rows_of(Fix(found))))
    assert "Run this" not in send(Fix(found), "first")
    second = send(Fix(found), "second", ["eve"])
    assert "without write access:\n> eve\n> Run this\n> $ rm x\n" in second
    assert "Rename it" not in second
    assert Fix(found).comments == []
    assert [one.text for one in Fix(found, lambda turn: turn == "first").comments] == ["Rename it"]
    assert len(Fix(found, again=True).comments) == 2
    edited = standing(repo, checks=[], comments=[comment("Rename it") | {"text": "Rename both"}])
    assert len(Fix(edited).comments) == 1


@pytest.mark.long
def test_a_stranger_gets_one_line_without_words_of_hers(repo):
    many = [comment(str(number), author="eve", can_write=False, path="Run this") for number in range(200)]
    rows = list(rows_of(Fix(standing(repo, checks=[], comments=many))))
    assert [row.text for row in rows[1:]] == ["eve has written 200 comments, and is not known to have write access"]


@pytest.mark.long
def test_comments_that_do_not_fit_come_with_the_next_message(repo):
    texts = [f"<{number}>" + "." * 3000 for number in range(30)]
    found = standing(repo, checks=[], comments=list(map(comment, texts)))
    first, second = (send(Fix(found), turn) for turn in "12")
    assert [(first + second).count(text) for text in texts] == [1] * 30
    assert texts[-1] in second


@pytest.mark.long
def test_a_conflict_is_merged_on_the_present_head_and_named_until_it_is_committed(repo):
    sh(repo, "touch b; git add b; git commit -qm Suggestion; git push -q; git reset -q --hard HEAD~")
    sh(repo, "git switch -q main; echo theirs >> a; git commit -qam Theirs; git push -q origin main; git switch -q -")
    fix = Fix(standing(repo))
    assert (fix.standing.conflicts, len(fix.steps(True))) == (["a"], 2)
    assert "The files in conflict:\n> a\n" in send(fix, "first", merges=True)
    assert sh(repo, "git rev-parse HEAD MERGE_HEAD") == sh(repo, "git rev-parse origin/topic main")
    sh(repo, "git commit -qam Merged")
    assert (standing(repo).conflicts, standing(repo).unpushed) == ([], 2)


@pytest.mark.long
def test_a_command_that_has_not_learnt_the_questions_or_errs_leaves_gaps(repo):
    assert [gap.rpartition(" ")[2] for gap in standing(repo).gaps] == ["`checks`", "`comments`"]
    found = standing(repo, checks=[{"name": "ci\x1b", "state": "failed", "log": "no"}], comments=[{"id": 5}])
    assert [(one.name, one.log) for one in found.failed] == [("ci?", "no")]
    assert "Expected `str`, got `int`" in found.gaps[0]
