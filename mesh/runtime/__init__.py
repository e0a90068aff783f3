"""Runs the node's pure state machine on real sockets, disks and clocks. Only this package uses libp2p."""
