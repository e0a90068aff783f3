"""Shims that wrap curl, wget and corepack while a project's setup command and its scripts are running.

The curl and wget shims record failed downloads. Without the shims, a failed download would go unnoticed in `curl … |
sh` (dash has no `pipefail`) and in `sh -c "$(curl …)"`. A recorded failure does not by itself fail the setup, because
the script may have a fallback. The record is cleared if the same download command later succeeds.

The corepack shim makes `corepack enable` write to the agent's home, because the Node.js directory is read-only.
"""

from __future__ import annotations

import re

_SHIM = r"""#!/bin/sh
here=${0%/*} name=${0##*/}
IFS= read -r real < "$0.real"
case $name:$1:$* in
corepack:*--install-directory*) exec "$real" "$@" ;;
corepack:enable:* | corepack:disable:*)
    mkdir -p "$XDG_BIN_HOME" && exec "$real" "$@" --install-directory "$XDG_BIN_HOME" ;;
corepack:*) exec "$real" "$@" ;;
esac
"$real" "$@"
status=$?
case $status in
0) [ ! -s "$here/failed" ] || [ "$(cat "$here/failed")" != "$name $*" ] || : > "$here/failed" ;;
23 | 141) ;;  # the reader of the pipe had enough
*) [ -s "$here/failed" ] || printf %s "$name $*" > "$here/failed" ;;
esac
exit $status
"""
_AROUND = r"""
shims=/tmp/.zenmesh-shims
mkdir $shims 2>/dev/null && for name in curl wget corepack; do
    command -v $name > $shims/$name.real && printf %s "$1" > $shims/$name && chmod +x $shims/$name
done
shift
PATH=${PATH%%:*}:$shims:${PATH#*:} "$@"  # programs that the setup installs stay first
status=$?
[ ! -s $shims/failed ] || printf '\n[zenmesh] failed-download: %.300s\n' "$(cat $shims/failed)"
exit $status
"""

PREFIX = ("sh", "-c", _AROUND, "sh", _SHIM)  # for a command in a closed sandbox


def failed_download(output: str) -> str:
    """Return the download command that the curl or wget shim reported as failed in a setup's `output`, or ""."""
    return found[1] if (found := re.search(r"(?m)^\[zenmesh\] failed-download: (.*)", output)) else ""
