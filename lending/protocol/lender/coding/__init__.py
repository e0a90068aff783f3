"""The lender's services that only coding agents need: standbys, and revisions of change requests."""
