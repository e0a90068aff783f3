"""Agents on a Ray cluster. Ray finds a machine for each agent and carries bytes; the usual runtime does the rest.

    node                  bridge               Ray actor         worker process
    agent.py ── socket ── bridge.py ── Ray ── actor.py ── socket ── worker.py ── the agent, in its sandbox
        └────────────────────── one channel.py for each agent ──────────┘

The channel carries the node's orders, the runtime's reports, chunks, and the bytes of two sockets that stay with the
node: the gateway's and the task's. Each part ends when the stream from its left neighbour ends, so nothing outlives
the node. The node never imports Ray.
"""
