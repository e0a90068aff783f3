"""A forge for remotes that are local directories: a custom command, and a teammate who merges with plain git."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path

from tests.support.trees import sh, write

COMMAND = """import json, pathlib, sys
asked, file = json.load(sys.stdin), pathlib.Path(sys.argv[1])
pulls = json.loads(file.read_text())
if asked["action"] == "save":
    number = asked["number"] or len(pulls) + 1
    pulls[number - 1 : number] = [asked | {"number": number, "url": f"http://localhost/{number}", "state": "open"}]
    file.write_text(json.dumps(pulls))
keys = "repository", "head_repository", "branch"
for pull in [pull for pull in pulls if all(pull[key] == asked[key] for key in keys)][-1:]:
    print(json.dumps(pull))
"""
AS_EVE = "export GIT_AUTHOR_EMAIL=eve GIT_COMMITTER_EMAIL=eve"
WAYS = {
    "merge": "git merge -q --no-ff --no-edit pull",
    "squash": "git merge -q --squash pull; git commit -qm squash",
    "rebase": "git cherry-pick $(git rev-list --reverse --topo-order --no-merges ..pull)",
}


class SmallForge:
    """Serves the bare repository `top`/origin. `top` must be the user's XDG_CONFIG_HOME."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self._file = top / "pulls.json"
        command = shlex.join([sys.executable, "-IS", str(top / "forge.py"), str(self._file)])
        settings = f'forges.localhost = "{command}"'
        write(top, {"forge.py": COMMAND, "pulls.json": "[]", "zenmesh/settings.toml": settings})
        sh(top, "git clone -q origin mate")

    @property
    def pulls(self) -> list[dict]:
        return json.loads(self._file.read_text())

    def add(self, **fields: object) -> None:
        """Open a pull request, as people do in the browser."""
        number = len(self.pulls) + 1
        pull = {"number": number, "url": f"http://localhost/{number}", "state": "open", "title": "", "body": ""}
        self._file.write_text(json.dumps([*self.pulls, pull | fields]))

    def update(self, **fields: object) -> None:
        """Set fields of the last pull request, such as its `checks`."""
        *others, pull = self.pulls
        self._file.write_text(json.dumps([*others, pull | fields]))

    def teammate(self, script: str, branch: str = "main") -> str:
        """Run a script in Eve's clone, and push the branch."""
        start = f"{AS_EVE}; git fetch -q; git switch -qC {branch} origin/{branch}"
        return sh(self.top / "mate", f"{start}; {script}; git push -q origin {branch}")

    def reviewer(self, script: str) -> str:
        """Run a script in Eve's clone, where `pull` and `base` are the branches of the last pull request."""
        pull = self.pulls[-1]
        source = shlex.quote(str(self._source(pull)))
        fetch = f"git fetch -q origin +{pull['base']}:base; git fetch -q {source} +{pull['branch']}:pull"
        return sh(self.top / "mate", f"{AS_EVE}; git switch -q --detach; {fetch}; {script}")

    def merge(self, way: str, delete: bool = True) -> None:
        """Bring the last pull request into its base."""
        *others, pull = self.pulls
        self.reviewer("true")
        self.teammate(WAYS[way], pull["base"])
        if delete:
            sh(self._source(pull), f"git branch -qD {pull['branch']}")
        self._file.write_text(json.dumps([*others, pull | {"state": "merged"}]))

    def _source(self, pull: dict) -> Path:
        return self.top / Path(pull["head_repository"]).name
