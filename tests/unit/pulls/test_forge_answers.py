"""Parsing of forge responses, in the shapes that their API documentation gives. No server is called."""

import pickle
from dataclasses import replace
from types import SimpleNamespace

import httpx
import pytest

from zenmesh import OperationFailed
from zenmesh.coding.conversation.pulls.forges import GitHub, GitLab, gitea
from zenmesh.coding.conversation.pulls.forges.forge import Check, HttpError, PullRequestInfo
from zenmesh.coding.conversation.pulls.remotes import Remote

FOUND = PullRequestInfo(1, "https://forge.example.org/1", "open", "main", "", "")
REMOTE = Remote("origin", "forge.example.org", "team/shop", "origin")
PROGRAMS = SimpleNamespace(find=list)
SERVER = "https://forge.example.org"


def gitea_with(monkeypatch, answers, anonymous=None):
    def request(method, path, fields=None):
        name = path.removeprefix("/api/v1/repos/team/shop").partition("?")[0]
        if not name:
            return httpx.Response(200, json={"full_name": "team/shop", "permissions": {"admin": False}})
        if name not in answers:
            raise OperationFailed("HTTP 404")
        return httpx.Response(200, json=answers[name])

    monkeypatch.setattr(gitea.Gitea, "_url_for_login", lambda _: SERVER)
    monkeypatch.setattr(gitea, "GitLogin", lambda *_: SimpleNamespace(request=request, anonymous=anonymous))
    return gitea.Gitea(PROGRAMS, SERVER, REMOTE, REMOTE, "topic")


def test_a_failure_on_github_counts_until_its_own_workflow_has_run_again(monkeypatch):
    jobs = [(3, "title", "success"), (1, "title", "failure"), (2, "test", "failure"), (4, "test", "success")]
    workflows = {1: 10, 3: 10, 2: 20, 4: 30}
    row = {"app": None, "output": {}, "html_url": None}
    answer = {
        "full_name": "team/shop",
        "statuses": [],
        "check_runs": [
            row | {"id": id_, "check_suite": {"id": id_}, "name": name, "conclusion": end} for id_, name, end in jobs
        ],
        "workflow_runs": [
            {
                "id": id_,
                "check_suite_id": id_,
                "workflow_id": workflow,
                "event": "pull_request",
                "conclusion": "success",
            }
            for id_, workflow in workflows.items()
        ],
    }
    monkeypatch.setattr(GitHub, "_api", lambda _self, _method, path: [] if "rules/" in path else answer)
    checks = GitHub(PROGRAMS, ["gh"], REMOTE, REMOTE, "topic").checks(FOUND, "head")
    states = sorted((one.name, one.state) for one in checks)
    assert states == [("test", "failed"), ("test", "passed"), ("title", "passed")]


UNPROTECTED = {"rules/branches/main": [], "shop/branches/main": {}, "projects/1": {}}


def forge_with(monkeypatch, kind, answers):
    """Return a forge whose endpoints answer by the end of their path. All others are forbidden."""

    def api(self, method, path, fields=None, remote=""):
        for end, answer in (UNPROTECTED | answers).items():
            if path.partition("?")[0].endswith(end):
                if isinstance(answer, Exception):
                    raise answer
                return answer
        raise HttpError("HTTP 403", 403)

    monkeypatch.setattr(kind, "_api", api)
    monkeypatch.setattr(GitHub, "_names", ("team/shop", "team/shop"))
    monkeypatch.setattr(GitLab, "_projects", (1, 1, ""))
    return kind(PROGRAMS, ["program"], REMOTE, REMOTE, "topic")


RUN = {"id": 5, "name": "ci.yml", "check_suite_id": 1, "workflow_id": 1, "event": "push"}
JOB = {"id": 7, "name": "tests", "app": None, "output": {}, "html_url": None, "check_suite": {"id": 1}}


@pytest.mark.parametrize(
    ("run", "job", "expected"),
    [
        ("success", "success", ["passed"]),
        ("cancelled", "cancelled", ["cancelled"]),
        ("failure", "timed_out", ["timed_out"]),
        ("success", "stale", ["unknown"]),
        (None, "success", ["passed", "running"]),  # its later jobs do not exist yet
        ("startup_failure", "", ["failed"]),
        ("action_required", "", ["action_required"]),
    ],
)
def test_only_success_passes_on_github(monkeypatch, run, job, expected):
    answers = {
        "actions/runs": {"workflow_runs": [RUN | {"conclusion": run}]},
        "check-runs": {"check_runs": [JOB | {"conclusion": job}] * bool(job)},
        "jobs": {"jobs": []},
        "status": {"statuses": []},
    }
    assert [one.state for one in forge_with(monkeypatch, GitHub, answers).checks(FOUND, "head")] == expected


def test_jobs_of_a_superseded_run_on_github_do_not_count(monkeypatch):
    """A matrix job that is cancelled before it starts has another name."""
    run, job = {"id": 6, "check_suite_id": 2}, {"id": 8, "name": "tests (3.12)", "check_suite": {"id": 2}}
    old, new = {"conclusion": "cancelled"}, {"conclusion": "success"}
    answers = {
        "actions/runs": {"workflow_runs": [RUN | old, RUN | run | new]},
        "check-runs": {"check_runs": [JOB | old, JOB | job | new]},
        "status": {"statuses": []},
    }
    assert [one.state for one in forge_with(monkeypatch, GitHub, answers).checks(FOUND, "head")] == ["passed"]


def test_a_forbidden_endpoint_on_github_hides_no_other_check(monkeypatch):
    answers = {
        "actions/runs": {"workflow_runs": [RUN | {"conclusion": "failure"}]},
        "runs/5/jobs": {"jobs": [JOB | {"conclusion": "failure"}]},
        "status": {
            "statuses": [{"id": 1, "context": "lint", "state": "success", "target_url": "", "description": ""}]
        },
    }
    forge = forge_with(monkeypatch, GitHub, answers)
    assert [(one.state, one.job) for one in forge.checks(FOUND, "head")] == [
        ("failed", "7"),
        ("passed", ""),
        ("unknown", ""),
    ]
    assert len(forge.warnings) == 1


def test_approvals_and_hidden_comments_on_github_are_skipped(monkeypatch):
    reviews = [
        ("carol", "CHANGES_REQUESTED"),
        ("dave", "CHANGES_REQUESTED"),
        ("carol", "APPROVED"),
        ("carol", "COMMENTED"),
        ("eve", "COMMENTED"),
    ]
    rows = [
        {
            "id": id_,
            "node_id": str(id_),
            "user": {"login": user},
            "state": state,
            "body": "text",
            "author_association": "NONE",
        }
        for id_, (user, state) in enumerate(reviews)
    ]
    answers = {
        "reviews": rows,
        "graphql": {"data": {"nodes": [{"id": "1"}, {"id": "3"}, {"id": "4", "isMinimized": True}]}},
    }
    assert [one.id for one in forge_with(monkeypatch, GitHub, answers).comments(FOUND)] == ["1", "3"]


@pytest.mark.parametrize(
    ("graphql", "expected"),
    [(OperationFailed("HTTP 502"), []), ({"data": None}, []), ({"data": {"nodes": [None, {"id": "1"}]}}, ["1"])],
)
def test_comments_that_may_be_hidden_on_github_are_withheld(monkeypatch, graphql, expected):
    row = {"user": None, "body": "text", "author_association": "OWNER", "created_at": None}
    rows = [row | {"id": id_, "node_id": str(id_)} for id_ in range(2)]
    answers = {"issues/1/comments": rows, "pulls/1/comments": [], "reviews": [], "graphql": graphql}
    forge = forge_with(monkeypatch, GitHub, answers)
    assert [one.id for one in forge.comments(FOUND)] == expected
    assert f"{2 - len(expected)} comment" in forge.warnings[-1]


@pytest.mark.parametrize("run", ["failure", None])
def test_jobs_with_the_same_name_on_github_each_have_a_log(monkeypatch, run):
    ends = {7: "failure", 8: "failure", 9: "success"}
    jobs = [JOB | {"id": id_, "conclusion": end, "app": {"slug": "github-actions"}} for id_, end in ends.items()]
    answers = {
        "actions/runs": {"workflow_runs": [RUN | {"conclusion": run}]},
        "check-runs": {"check_runs": jobs},
        "runs/5/jobs": {"jobs": jobs},
        "status": {"statuses": []},
    }
    checks = forge_with(monkeypatch, GitHub, answers).checks(FOUND, "head")
    assert [(one.job, one.state) for one in checks] == [("7", "failed"), ("8", "failed"), ("9", "passed")]


REQUIRED = {"type": "required_status_checks", "parameters": {"required_status_checks": [{"context": "audit"}]}}


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([{"type": "deletion"}, REQUIRED, REQUIRED], [("audit", "running")]),
        (HttpError("gh: Upgrade to GitHub Pro or make this repository public (HTTP 403)", 403), []),
        (HttpError("gh: Not Found (HTTP 404)", 404), []),
    ],
)
def test_a_required_check_on_github_that_has_not_reported_is_running(monkeypatch, rules, expected):
    required = {"enforcement_level": "everyone", "contexts": ["tests", "lint"]}
    answers = {
        "actions/runs": {"workflow_runs": []},
        "check-runs": {"check_runs": [JOB | {"conclusion": "success"}]},
        "status": {"statuses": []},
        "shop/branches/main": {"protection": {"required_status_checks": required}},
        "rules/branches/main": rules,
    }
    checks = forge_with(monkeypatch, GitHub, answers).checks(FOUND, "head")
    assert [(one.name, one.state) for one in checks] == [("tests", "passed"), ("lint", "running"), *expected]
    forbidden = forge_with(monkeypatch, GitHub, answers | {"rules/branches/main": HttpError("HTTP 403", 403)})
    assert [one.state for one in forbidden.checks(FOUND, "head")] == ["passed", "unknown"]


@pytest.mark.parametrize("is_enabled", [True, False])
def test_a_required_pattern_on_gitea_must_match_a_check(monkeypatch, is_enabled):
    status = {"id": 1, "context": "ci / test [3] (push)", "status": "success", "description": "", "target_url": ""}
    patterns = ["*", "ci / {lint,test} *", r"ci / test \[?\] (push)", "lint*"]
    answers = {
        "/commits/head/status": {"statuses": [status]},
        "/branches/main": {"enable_status_check": is_enabled, "status_check_contexts": patterns},
    }
    checks = gitea_with(monkeypatch, answers).checks(FOUND, "head")
    assert [(one.name, one.state) for one in checks[1:]] == [("lint*", "running")] * is_enabled


@pytest.mark.parametrize("is_required", [True, False])
def test_a_required_external_check_on_gitlab_counts(monkeypatch, is_required):
    answers = {
        "projects/1": {"only_allow_merge_if_all_status_checks_passed": is_required},
        "merge_requests/1": {"head_pipeline": None},
        "status_checks": [{"id": 1, "name": "audit", "status": "pending"}],
    }
    checks = forge_with(monkeypatch, GitLab, answers).checks(FOUND, "head")
    assert [(one.name, one.state) for one in checks] == [("audit", "running")] * is_required


@pytest.mark.parametrize(
    ("job", "expected"),
    [
        ({"status": "canceled"}, ["cancelled"]),
        ({"status": "failed", "failure_reason": "job_execution_timeout"}, ["timed_out"]),
        ({"status": "failed", "failure_reason": "server_timeout_running"}, ["timed_out"]),
        ({"status": "manual"}, ["action_required"]),
        ({"status": "manual", "allow_failure": True}, ["skipped", "running"]),
        ({"status": "of a later version"}, ["unknown"]),
    ],
)
def test_only_success_passes_on_gitlab(monkeypatch, job, expected):
    pipeline = {"id": 5, "project_id": 1, "sha": "head", "ref": "topic", "status": "running", "web_url": ""}
    answers = {"merge_requests/1": {"head_pipeline": pipeline}, "jobs": [JOB | {"web_url": ""} | job], "bridges": []}
    assert [one.state for one in forge_with(monkeypatch, GitLab, answers).checks(FOUND, "head")] == expected


@pytest.mark.parametrize(("is_optional", "expected"), [(False, ["passed", "failed"]), (True, ["passed"])])
def test_a_downstream_pipeline_counts_although_its_trigger_job_passed(monkeypatch, is_optional, expected):
    passed = {"id": 5, "name": "job", "status": "success", "web_url": ""}
    failed = passed | {"id": 6, "status": "failed"}
    answers = {
        "merge_requests/1": {"head_pipeline": passed | {"project_id": 1, "sha": "head", "ref": "topic"}},
        "5/jobs": [passed],
        "5/bridges": [passed | {"downstream_pipeline": failed, "allow_failure": is_optional}],
        "6/jobs": [failed],
        "6/bridges": [],
    }
    assert [one.state for one in forge_with(monkeypatch, GitLab, answers).checks(FOUND, "head")] == expected


def test_second_review_on_gitea_does_not_hide_the_first(monkeypatch):
    row = {"user": {"login": "carol"}, "created_at": None, "path": "a", "original_position": 0, "resolver": None}
    review = row | {"state": "REQUEST_CHANGES", "dismissed": True, "submitted_at": None, "commit_id": ""}
    reviews = [
        review | {"id": 1, "body": "First", "comments_count": 3},
        review | {"id": 2, "body": "Dismissed by hand", "comments_count": 0},
    ]
    comments = [
        row | {"id": 2, "position": 5, "body": "Open"},
        row | {"id": 3, "position": 6, "body": "Resolved", "resolver": row["user"]},
        row | {"id": 4, "position": 6, "body": "Its answer"},
    ]
    answers = {"/pulls/1/reviews": reviews, "/pulls/1/reviews/1/comments": comments, "/issues/1/comments": []}
    found = gitea_with(monkeypatch, answers).comments(FOUND)
    assert [(one.text, one.line) for one in found] == [("First", 0), ("Open", 5)]


@pytest.mark.parametrize(
    ("asked", "moved", "taken"),
    [
        ("http://forge.example.org", SERVER, SERVER),
        (SERVER, "http://forge.example.org", SERVER),
        (SERVER, "https://other.example.org", SERVER),
    ],
)
def test_only_a_same_host_https_redirect_changes_the_gitea_url(monkeypatch, asked, moved, taken):
    def serve(request):
        if str(request.url).startswith(asked):
            return httpx.Response(301, headers={"Location": moved + request.url.path})
        return httpx.Response(200, json={"version": "1.25.5"})

    with httpx.Client(base_url=asked, transport=httpx.MockTransport(serve), follow_redirects=True) as client:
        monkeypatch.setattr(gitea, "GitLogin", lambda *_: SimpleNamespace(anonymous=client.get))
        assert gitea.gitea_of(PROGRAMS, replace(REMOTE, url=f"{asked}/team/shop.git")) == taken


def test_forgejo_gives_the_log_of_the_last_attempt(monkeypatch):
    job = "/team/shop/actions/runs/7/jobs/0"

    def serve(request):
        if request.url.path == job:
            return httpx.Response(307, headers={"Location": f"{job}/attempt/2"})
        if request.url.path == f"{job}/attempt/2/logs":
            return httpx.Response(200, text="make: Error 1")
        return httpx.Response(404)

    with httpx.Client(base_url=SERVER, transport=httpx.MockTransport(serve), follow_redirects=True) as client:
        assert gitea_with(monkeypatch, {}, client.get).log(Check("ci", "failed", job=job)) == "make: Error 1"


def test_an_http_error_survives_pickling():
    error = pickle.loads(pickle.dumps(HttpError("gh failed: Not Found (HTTP 404)", 404)))
    assert (str(error), error.status) == ("gh failed: Not Found (HTTP 404)", 404)
