#!/usr/bin/env bash
# A planner splits a code review among the agents of three swarms, which share one list of findings.
#
#     examples/planner/review.sh [DIRECTORY]
#
# It starts three nodes on this machine, and removes them at the end. It needs bubblewrap.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export PATH="$here/../../.venv/bin:$PATH"
place=$(mktemp -d)
nodes=()
trap 'kill "${nodes[@]}" 2>/dev/null || true; wait; rm -rf "$place"' EXIT

until_shown() {  # TEXT COMMAND…: wait until the command prints the text
  until [[ $(zenmesh "${@:2}" 2>/dev/null) == *"$1"* ]]; do
    kill -0 "${nodes[-1]}" || { cat "$place"/*.log; exit 1; }
    sleep 0.5
  done
}

lend() {  # SWARM TYPE
  zenmesh lend "$2" --home "$place/$1" --to '*' --no-hosted --mode lines -- python "$here/$2.py" >/dev/null
}

join=()
for swarm in alpha beta gamma; do
  zenmesh up --home "$place/$swarm" --swarm "$swarm" --no-mdns --listen /ip4/127.0.0.1/tcp/0 "${join[@]}" \
    >"$place/$swarm.log" 2>&1 &
  nodes+=($!)
  until_shown OPERATIONAL status --home "$place/$swarm"
  lend "$swarm" reviewer
  until_shown "\"$swarm\"" agents --json --home "$place/alpha"
  join=(--join "$(zenmesh invite --home "$place/alpha")")
done
zenmesh trust beta gamma --home "$place/alpha" >/dev/null
lend beta planner
until_shown planner agents --home "$place/alpha"

mkdir "$place/shop"
echo 'def add(item, cart=[]): cart.append(item)' >"$place/shop/cart.py"
printf 'try: pay()\nexcept: pass\n' >"$place/shop/pay.py"
echo 'price = eval(input())' >"$place/shop/price.py"

# The planner may submit subtasks, and they may all use the shared keys that begin with review/.
zenmesh task submit --home "$place/alpha" --type planner --dir "${1:-$place/shop}" --wait \
  --input '{"swarms": ["alpha", "beta", "gamma"]}' --subtask-depth 1 --memory-prefix review/
