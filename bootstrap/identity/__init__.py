"""Keys, certificates and the founding of a federation."""
