"""Runs the pure node on real sockets, disks and clocks. This is the only package that uses libp2p."""
