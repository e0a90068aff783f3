"""The words and formats that the node and its clients share. Nothing here knows a client."""
