"""Discovery of members, and the handshake between them."""
