#!/usr/bin/env bash
# Agents of three swarms share one plan, one list of findings and one count.
#
#     examples/shared/plan.sh
#
# It founds the swarms in a directory of their own, on this machine alone, and removes everything at the end.
set -euo pipefail
cd "$(dirname "$0")"
export PATH="$PWD/../../.venv/bin:$PATH"
place=$(mktemp -d)
nodes=()
trap 'kill "${nodes[@]}" 2>/dev/null || true; wait; rm -rf "$place"' EXIT

start() {  # the node of one swarm; returns once it can write
  zenmesh run --home "$place/$1" --no-mdns --listen /ip4/127.0.0.1/tcp/0 >"$place/$1.log" 2>&1 &
  nodes+=($!)
  until zenmesh status --home "$place/$1" --json 2>/dev/null | grep -q '"lifecycle": "OPERATIONAL"'; do
    kill -0 "${nodes[-1]}" || { cat "$place/$1.log"; exit 1; }
    sleep 0.5
  done
}

for swarm in alpha beta gamma; do
  zenmesh init --home "$place/$swarm" --swarm "$swarm" --project demo >/dev/null
done
zenmesh federation create --home "$place/alpha" --name garden >/dev/null
start alpha
for swarm in beta gamma; do
  zenmesh join "$(zenmesh invite --home "$place/alpha")" --home "$place/$swarm" >/dev/null
  start "$swarm"
done

agents=()
for swarm in alpha beta gamma; do
  python agent.py "$place/$swarm" &
  agents+=($!)
done
zenmesh memory put plan --shared --home "$place/beta" \
  '{"read the tests": "alpha", "find the fault": "beta", "mend it": "gamma", "write it down": "alpha"}'
wait "${agents[@]}"

echo "gamma sees:"
zenmesh memory list --shared --home "$place/gamma"
zenmesh memory get findings --shared --home "$place/gamma"
zenmesh memory get done --shared --home "$place/gamma"
