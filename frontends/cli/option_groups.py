"""The named groups in which `--help` lists a command's options, the everyday ones first.

An option that is in no group is listed after the groups. So a command with few options needs no row here.
"""

from __future__ import annotations

_FILES = "--history --exclude --include --attach"
_CHECK = "--setup --check --check-rounds"
_LIMITS = "--max-usd --max-tokens --budget --deadline --retries"

# For each command, the title of each group and its options, in the order of the help.
OPTION_GROUPS: dict[str, dict[str, str]] = {
    "up": {
        "Everyday options": "--join --bootstrap --background --service",
        "Many machines with one line": "--secret-file --expect",
        "Names, at the first start": "--swarm --project --federation",
        "Network": "--relay --map-port --listen --mdns",
    },
    "chat": {
        "Everyday options": "--continue --resume --plan --model --effort",
        "From your own agent": "--from --dry-run",
        "Lender": "--type --to",
        "Another project": "--project --read-only",
        "Files to send": f"--repo {_FILES} --no-settings",
        "Set-up and check": "--setup --check",
        "Limits": "--max-usd --conversation-usd --max-tokens",
        "Calls to your node": "--ask --request-changes --memory-prefix",
        "In scripts": "--print --apply",
    },
    "task submit": {
        "Everyday options": "--type --text --repo --continue --wait --apply --branch",
        "Pull request": "--pr --pr-base --pr-allow --pr-draft",
        "Files to send": f"--dir {_FILES} --no-settings --dry-run",
        "Set-up and check": f"{_CHECK} --best-of",
        "Agent": "--to --model --effort --plan --lease",
        "Another project": "--project --read-only",
        "Limits": f"{_LIMITS} --conversation-usd",
        "Other input and output": "--input --input-file --out --files --raw --quiet",
        "Order": "--after --before-acceptance --priority --key",
        "Calls to your node": "--ask --request-changes --memory-prefix --subtask-depth",
    },
    "task map": {
        "Everyday options": "--type --text --key",
        "Files": f"--repo --dir {_FILES} --files --no-settings",
        "Set-up and check": _CHECK,
        "Agent": "--to --model --effort",
        "Limits of each task": _LIMITS,
        "Order": "--after --before-acceptance --priority",
        "Calls to your node": "--ask --memory-prefix --subtask-depth",
    },
    "lend": {
        "Everyday options": "--preset --install --to --add --remove --key-file --usd-per-day --count --about --stop",
        "Your project": "--works-on --project --base --follow --notify --review-days --knows",
        "Model": "--model --effort --try --key-env --model-url --model-api --model-header --context-window",
        "Spending and hours": "--available --tokens-per-day --price --premium-tiers --vendor-tools --cost",
        "Packages": "--add-host --add-tool --allow-host --tool --index --index-token",
        "Sandbox": "--read --env --open --allow-image --images-mib",
        "Limits of each agent": "--max-duration --memory-mib --disk-mib --max-processes --keep-mib --warm-s",
        "Your own program": "--mode --runs-code --standby",
        "Offer": "--move-to --tag",
    },
}
