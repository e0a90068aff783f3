"""Finds and saves a pull request, and reads its checks and comments.

forge.py            the interface and its values
github.py           GitHub, through `gh`
gitlab.py           GitLab, through `glab`
gitea.py            Gitea and Forgejo, with git's credentials (git_login.py)
custom_command.py   any other forge, through a command that the user configures
"""

from __future__ import annotations

import shlex

from zenmesh.client.settings_file import FORGES
from zenmesh.coding.conversation.pulls.forges.custom_command import CustomCommand
from zenmesh.coding.conversation.pulls.forges.forge import Forge
from zenmesh.coding.conversation.pulls.forges.github import GitHub
from zenmesh.coding.conversation.pulls.forges.gitlab import GitLab
from zenmesh.coding.conversation.pulls.programs import Programs
from zenmesh.coding.conversation.pulls.remotes import Remote
from zenmesh.common.directories import settings_file
from zenmesh.errors import OperationFailed, UsageError

KNOWN = {"github.com": "gh", "gitlab.com": "glab", "codeberg.org": "https://codeberg.org"}


def forge_for(setting: str, programs: Programs, source: Remote, target: Remote, branch: str) -> Forge:
    """Return the forge client for an entry in the `forges` table, which is either a command or a Gitea URL.

    Raises ZenmeshError.
    """
    if setting.startswith(("https://", "http://")):
        from zenmesh.coding.conversation.pulls.forges.gitea import Gitea  # httpx is slow to import

        return Gitea(programs, setting, source, target, branch)
    command = shlex.split(setting)
    kinds: dict[str, type[Forge]] = {"gh": GitHub, "glab": GitLab}
    kind = kinds.get(command[0].rpartition("/")[2], CustomCommand) if len(command) == 1 else CustomCommand
    return kind(programs, command, source, target, branch)


def setting_for(programs: Programs, remote: Remote) -> str:
    """Detect Gitea or Forgejo on a host that is not in the `forges` table, and return the server's URL.

    `gh` and `glab` are never tried, because they could send another host's token to an untrusted server. Raises
    UsageError if the forge is not recognized, or OperationFailed if the server of an HTTP remote is unreachable.
    """
    from zenmesh.coding.conversation.pulls.forges.gitea import gitea_of

    text = f"cannot determine the forge type of {remote.host}, the host of the remote {remote.name}"
    try:
        if server := gitea_of(programs, remote):
            return server
    except OperationFailed as error:
        if remote.url.startswith(("https://", "http://")):  # for an SSH remote, the server's URL was only a guess
            raise
        text += f" ({error})"
    values = '"gh", "glab", the URL of a Gitea or Forgejo server, or a custom command'
    raise UsageError(f'{text}: add [{FORGES}] to {settings_file()}, with "{remote.host}" = {values}')
