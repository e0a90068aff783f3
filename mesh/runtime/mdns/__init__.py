"""Peer discovery on the local network with multicast DNS, compatible with other libp2p implementations."""
