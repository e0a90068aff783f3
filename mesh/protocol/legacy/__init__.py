"""Legacy governance, for federations in which the creator signs all blocks."""
