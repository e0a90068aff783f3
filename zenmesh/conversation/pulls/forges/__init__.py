"""Finds and saves a pull request, and reads its checks and comments.

forge.py         the questions, and the values of the answers
github.py        with `gh`
gitlab.py        with `glab`
gitea.py         Gitea and Forgejo, with git's login (git_login.py)
own_command.py   with a command of the user
"""

from __future__ import annotations

import shlex

from zenmesh.common.directories import settings_file
from zenmesh.conversation.pulls.forges.custom_command import CustomCommand
from zenmesh.conversation.pulls.forges.forge import Check, Comment, Forge, PullRequestInfo
from zenmesh.conversation.pulls.forges.github import GitHub
from zenmesh.conversation.pulls.forges.gitlab import GitLab
from zenmesh.conversation.pulls.programs import Programs
from zenmesh.conversation.pulls.remotes import Remote
from zenmesh.errors import OperationFailed, UsageError
from zenmesh.personal.settings_file import FORGES

__all__ = [
    "KNOWN",
    "Check",
    "Comment",
    "CustomCommand",
    "Forge",
    "GitHub",
    "GitLab",
    "PullRequestInfo",
    "forge_for",
    "setting_for",
]

KNOWN = {"github.com": "gh", "gitlab.com": "glab", "codeberg.org": "https://codeberg.org"}


def forge_for(setting: str, programs: Programs, source: Remote, target: Remote, branch: str) -> Forge:
    """Return the forge for a value of the table `forges`: a command, or the URL of a Gitea. Raises ZenmeshError."""
    if setting.startswith(("https://", "http://")):
        from zenmesh.conversation.pulls.forges.gitea import Gitea  # httpx takes long to import

        return Gitea(programs, setting, source, target, branch)
    command = shlex.split(setting)
    kinds: dict[str, type[Forge]] = {"gh": GitHub, "glab": GitLab}
    kind = kinds.get(command[0].rpartition("/")[2], CustomCommand) if len(command) == 1 else CustomCommand
    return kind(programs, command, source, target, branch)


def setting_for(programs: Programs, remote: Remote) -> str:
    """Return the setting for a host that has none, if it runs Gitea or Forgejo. Raises UsageError.

    `gh` and `glab` are never guessed: they could hand the token of another host to a stranger.
    """
    from zenmesh.conversation.pulls.forges.gitea import gitea_of

    text = f"the remote {remote.name} is on {remote.host}, whose forge is not known"
    try:
        if server := gitea_of(programs, remote):
            return server
    except OperationFailed as error:
        text += f" ({error})"
    values = '"gh", "glab", the URL of its Gitea or Forgejo, or a command of yours'
    raise UsageError(f'{text}: add [{FORGES}] to {settings_file()}, with "{remote.host}" = {values}')
