"""The borrower's services that only coding agents need: steering, standbys, change requests and reviews."""
