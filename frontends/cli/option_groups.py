"""The named groups in which `--help` lists a command's options, starting with the most common.

Ungrouped options are listed after the groups, so a command with only a few options does not need an entry in this
module. Groups that are only for coding agents come last, so that other users can stop reading there.
"""

from __future__ import annotations

CODING = "Coding agents, "  # starts the title of each group for coding agents

_CHECK = "--setup --check --check-rounds"
_LIMITS = "--max-usd --max-tokens --budget --deadline --retries"

# For each command, the group titles and their options, in display order.
OPTION_GROUPS: dict[str, dict[str, str]] = {
    "up": {
        "Common options": "--join --bootstrap --background --service",
        "Fleet setup": "--secret-file --expect --autopilot --shared",
        "Deployment": "--pools --metrics --stop-timeout",
        "Names (first start only)": "--swarm --project --federation",
        "Network": "--relay --map-port --listen --mdns",
    },
    "chat": {
        "Common options": "--continue --resume --plan --model --effort",
        "Importing a local conversation": "--from --dry-run",
        "Lender": "--type --to",
        "Other projects": "--project --read-only",
        "Files to send": "--repo --history --exclude --include --attach --no-settings",
        "Setup and check": "--setup --check",
        "Limits": "--max-usd --conversation-usd --max-tokens",
        "Agent access to your node": "--ask --request-changes --memory-prefix",
        "Scripting": "--print --apply",
    },
    "task submit": {
        "Common options": "--type --input --text --wait --key --to",
        "Limits": _LIMITS,
        "Scheduling": "--delay --after --priority --no-rerun --strict-key --shared --lease",
        "Session": "--session --if-busy",
        "Other input and output": "--input-file --raw --quiet",
        "Files": "--dir --exclude --include --dry-run --out --files --no-settings",
        "Agent access to your node": "--memory-prefix --topic-prefix --subtask-depth --session-prefix",
        f"{CODING}repository": "--repo --history --apply --branch",
        f"{CODING}conversation": "--continue --model --effort --plan --attach --conversation-usd",
        f"{CODING}setup and check": f"{_CHECK} --best-of",
        f"{CODING}pull request": "--pr --pr-base --pr-allow --pr-draft",
        f"{CODING}other projects": "--project --read-only --ask --request-changes --before-acceptance",
    },
    "task list": {
        "Common options": "--state --type --shared --unresolved",
        "Stuck tasks": "--waiting-for --min-wait",
        "Other filters": "--key --key-prefix --user --session --caller --swarm --parent --since --until",
        "Paging": "--limit --before",
    },
    "task map": {
        "Common options": "--type --text --key --to",
        "Limits per task": _LIMITS,
        "Scheduling": "--delay --after --priority --no-rerun --strict-key --shared --session",
        "Files": "--dir --exclude --include --files --no-settings",
        "Agent access to your node": "--memory-prefix --topic-prefix --subtask-depth --session-prefix",
        f"{CODING}repository and model": "--repo --history --attach --model --effort",
        f"{CODING}setup and check": _CHECK,
        f"{CODING}other projects": "--ask --before-acceptance",
    },
    "task replay": {
        "Common options": "--type --state --key --shared",
        "Other filters": "--swarm --key-prefix --since --until --caller --user --session --waiting-for --min-wait",
        "Sandbox": "--read --env --open",
    },
    "lend": {
        "Common options": "--to --add --remove --count --about --stop",
        "Program": "--mode --concurrency --standby --runs-code",
        "Offer": "--available --cost --move-to --tag",
        "Hosted agents": "--hosted --requests-per-day --subtask-depth --memory-prefix --topic-prefix --force",
        "Sandbox": "--read --env --open --allow-host --add-host --tool --add-tool",
        "Limits per agent": "--max-duration --memory-mib --disk-mib --max-processes",
        "Model access": "--key-file --key-env --model-url --model-api --model-header --model",
        "Model spending": "--usd-per-day --tokens-per-day --price --premium-tiers --vendor-tools --uses-model",
        f"{CODING}setup": "--preset --install --try --effort --context-window --warm-s --keep-mib",
        f"{CODING}your project": "--works-on --project --base --follow --notify --review-days --knows",
        f"{CODING}packages and images": "--index --index-token --allow-image --images-mib",
    },
}
