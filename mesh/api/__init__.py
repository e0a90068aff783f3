"""The local control API: HTTP on a Unix socket in the home, its client, and metrics. It does not use libp2p."""
