"""The lender's services that only coding agents need: conversations, steering, standbys and change requests."""
