"""Runs agents on a Ray cluster. Ray only schedules agents and transports data. zenmesh's runtime runs them.

    node                  bridge               Ray actor         worker process
    agent.py ── socket ── bridge.py ── Ray ── actor.py ── socket ── worker.py ── the agent, in its sandbox
        └────────────────────── one channel.py for each agent ──────────┘

The channel carries the node's orders, the runtime's reports and chunks. It also tunnels the gateway socket and the
task socket, which both stay on the node. Each process in the diagram exits when the stream from its left neighbour
closes, so nothing outlives the node. The node never imports Ray.
"""
