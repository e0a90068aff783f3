"""The named groups in which `--help` lists a command's options, starting with the most common.

Ungrouped options are listed after the groups, so a command with only a few options does not need an entry in this
module.
"""

from __future__ import annotations

_FILES = "--history --exclude --include --attach"
_CHECK = "--setup --check --check-rounds"
_LIMITS = "--max-usd --max-tokens --budget --deadline --retries"

# For each command, the group titles and their options, in display order.
OPTION_GROUPS: dict[str, dict[str, str]] = {
    "up": {
        "Common options": "--join --bootstrap --background --service",
        "Fleet setup": "--secret-file --expect --autopilot",
        "Names (first start only)": "--swarm --project --federation",
        "Network": "--relay --map-port --listen --mdns",
    },
    "chat": {
        "Common options": "--continue --resume --plan --model --effort",
        "Importing a local conversation": "--from --dry-run",
        "Lender": "--type --to",
        "Other projects": "--project --read-only",
        "Files to send": f"--repo {_FILES} --no-settings",
        "Setup and check": "--setup --check",
        "Limits": "--max-usd --conversation-usd --max-tokens",
        "Agent access to your node": "--ask --request-changes --memory-prefix",
        "Scripting": "--print --apply",
    },
    "task submit": {
        "Common options": "--type --text --repo --continue --wait --apply --branch",
        "Pull request": "--pr --pr-base --pr-allow --pr-draft",
        "Files to send": f"--dir {_FILES} --no-settings --dry-run",
        "Setup and check": f"{_CHECK} --best-of",
        "Agent": "--to --model --effort --plan --lease",
        "Other projects": "--project --read-only",
        "Limits": f"{_LIMITS} --conversation-usd",
        "Other input and output": "--input --input-file --out --files --raw --quiet",
        "Scheduling": "--after --before-acceptance --priority --key --no-rerun --shared",
        "Agent access to your node": "--ask --request-changes --memory-prefix --topic-prefix --subtask-depth",
    },
    "task map": {
        "Common options": "--type --text --key",
        "Files": f"--repo --dir {_FILES} --files --no-settings",
        "Setup and check": _CHECK,
        "Agent": "--to --model --effort",
        "Limits per task": _LIMITS,
        "Scheduling": "--after --before-acceptance --priority --no-rerun --shared",
        "Agent access to your node": "--ask --memory-prefix --topic-prefix --subtask-depth",
    },
    "lend": {
        "Common options": "--preset --install --to --add --remove --key-file --usd-per-day --count --about --stop",
        "Your project": "--works-on --project --base --follow --notify --review-days --knows",
        "Model": "--model --effort --try --key-env --model-url --model-api --model-header --context-window",
        "Spending and availability": "--available --tokens-per-day --price --premium-tiers --vendor-tools --cost",
        "Packages": "--add-host --add-tool --allow-host --tool --index --index-token",
        "Sandbox": "--read --env --open --allow-image --images-mib",
        "Limits per agent": "--max-duration --memory-mib --disk-mib --max-processes --keep-mib --warm-s",
        "Custom programs": "--mode --concurrency --runs-code --standby",
        "Offer": "--move-to --tag",
    },
}
