"""A project is found under a subfolder that glab mistakes for a group, and is not confused with another project."""

import json
from types import SimpleNamespace

import pytest

from zenmesh.coding.conversation.pulls.forges import GitLab
from zenmesh.coding.conversation.pulls.remotes import Remote
from zenmesh.errors import OperationFailed

SERVER = "https://forge.test:8929"


def forge_with(web_url):
    def run(command, stdin, remote):
        answers = {"projects/team%2Fshop": {"id": 7, "web_url": web_url}, "projects/7/merge_requests": []}
        if (path := command[-1].partition("?")[0]) not in answers:
            raise OperationFailed("glab: 404 Project Not Found (HTTP 404)")
        return json.dumps(answers[path])

    origin = Remote("origin", "forge.test", "git/team/shop", "origin", f"{SERVER}/git/team/shop.git")
    return GitLab(SimpleNamespace(find=list, run=run), ["glab"], origin, origin, "work")


def test_project_is_identified_by_its_url():
    assert forge_with(f"{SERVER}/git/team/shop").find() is None
    with pytest.raises(OperationFailed, match="404"):
        forge_with(f"{SERVER}/team/shop").find()
