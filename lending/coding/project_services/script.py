"""Builds a command prefix that starts a project's services, runs a command, and then stops the services.

The prefix is an `sh` script, so it works in any container image that can run a setup command.

A service keeps its data in the directory `$SERVICE_DATA`. The directory is empty when the setup command starts, and
is saved when the command ends. Each turn and each check starts from a copy of the saved data. For example, the check
sees the tables that the setup created, but never the rows that the agent added.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from lending.protocol.effects.agent_io import Service
from zenmesh.coding.project.shell import strict

FAILED = 125  # the exit status if a service does not become ready; the command is not run in that case
SAVED = ".local/services"  # in the home, where it counts as installed and is not transferred with the history

_SCRIPT = r"""
top=$1 saved=$2 files=$3 is_setup=$4 shares_ports=$5 started=
shift 5

quote() {  # LABEL FILE LINES
    tail -n "$3" "$2" | tail -c 4000 | while IFS= read -r line || [ -n "$line" ]; do
        printf '[zenmesh] %s | %s\n' "$1" "$line"
    done
}

report() {  # NAME WHAT. The last line can stand alone, since it ends up in the task's error.
    [ -e "$top/$1.ready" ] && [ ! -e "$top/$1.up" ] && quote "$1, ready" "$top/$1.ready" 3
    quote "$1" "$top/$1.log" 30
    last=$(tail -n 1 "$top/$1.log" | tail -c 200)
    printf '[zenmesh] the service %s %s\n' "$1" "$2${last:+: $last}"
} >&2

start() {  # NAME COMMAND READY SECONDS
    export SERVICE_DATA="$top/$1"
    if [ -z "$is_setup" ] && [ -d "$saved/$1" ]; then
        cp -Rp "$saved/$1" "$SERVICE_DATA"
    else
        mkdir -m 700 "$SERVICE_DATA"
    fi && : >"$top/$1.log" || return
    if [ -n "$shares_ports" ] && (cd "$files" && sh -e -c "$3") </dev/null >/dev/null 2>&1; then
        report "$1" "was ready before it started: there is no sandbox, and another program may be using its port"
        return 1
    fi
    (
        cd "$files" && sh -e -c "$2" >>"$top/$1.log" 2>&1
        status=$?
        case $status in
            0) report "$1" "exited, but it must keep running in the foreground" ;;
            *) report "$1" "exited with status $status" ;;
        esac
        : >"$top/$1.ended"
    ) </dev/null >/dev/null &
    started="$! $started"
    (
        cd "$files" || exit
        until sh -e -c "$3" >"$top/$1.try" 2>&1; do mv -f "$top/$1.try" "$top/$1.ready"; sleep 0.1; done
        : >"$top/$1.up"
    ) </dev/null >/dev/null 2>&1 &
    testing=$! tenths=$(($4 * 10))
    unset SERVICE_DATA
    until [ -e "$top/$1.up" ] || [ -e "$top/$1.ended" ] || [ $((tenths -= 1)) -lt 0 ]; do sleep 0.1; done
    [ -e "$top/$1.up" ] || stop "$testing"
    [ -e "$top/$1.ended" ] && return 1
    [ -e "$top/$1.up" ] || { report "$1" "was not ready after $4 s"; return 1; }
}

family() {  # PID. Print it and its descendants, parents first. A process group would miss those of PostgreSQL.
    echo "$1"
    for child in $(cat /proc/"$1"/task/*/children); do family "$child"; done
}

stop() {  # PID. Fail if a process had to be killed.
    members=$(family "$1") waits=200
    kill $members
    for member in $members; do
        while kill -0 "$member"; do
            [ $((waits -= 1)) -lt 0 ] && { kill -9 $members; return 1; }
            sleep 0.05
        done
    done
    return 0
} 2>/dev/null

finish() {  # STATUS
    for service in $started; do
        stop "$service" || echo "[zenmesh] a service was killed because it ignored SIGTERM for 10 s" >&2
    done
    if [ -n "$is_setup" ] && [ "$1" = 0 ]; then
        rm -rf "$saved" && mkdir -p "$saved" || exit
        for data in "$top"/*/; do cp -Rp "${data%/}" "$saved" || exit; done
    fi
    rm -rf "$top"
    exit "$1"
}

rm -rf "$top" && mkdir "$top" || exit FAILED
while [ "$1" != -- ]; do
    start "$1" "$2" "$3" "$4" || finish FAILED
    shift 4
done
shift
"$@"
finish $?
""".replace("FAILED", str(FAILED))


def around(
    services: Sequence[Service], directory: Path, home: Path, files: Path, *, is_setup: bool, shares_ports: bool
) -> tuple[str, ...]:
    """Return a command prefix that starts `services` in order, runs the command, and then stops the services.

    Return () if there are no services to start. The services run in the directory `files`, and store their data and
    logs in `directory`. All paths are sandbox paths. `shares_ports` means that the services use the machine's network
    rather than an isolated one.
    """
    chosen = [one for one in services if not (is_setup and one.after_setup)]
    words = [
        word for one in chosen for word in (one.name, strict(one.command), strict(one.ready), str(one.timeout_s))
    ]
    places = str(directory), str(home / SAVED), str(files), "yes" * is_setup, "yes" * shares_ports
    return ("sh", "-c", _SCRIPT, "services", *places, *words, "--") if chosen else ()


def described(services: Sequence[Service], directory: Path) -> str:
    """Return a note that describes `services` to a coding agent."""
    listed = "\n".join(f"- {one.name}: `{one.command.strip()}`" for one in services)
    return (
        "The project's services are already running, so do not start them. They are restarted for each turn and for"
        f" the check, from the data saved by the setup command. Each service stores its data in {directory}/NAME"
        f" ($SERVICE_DATA), and writes its log to {directory}/NAME.log.\n{listed}"
    )
