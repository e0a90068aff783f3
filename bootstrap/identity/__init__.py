"""Keys, certificates and the creation of a federation."""
