"""The web server: the page for people and the API for other hosts, in a process beside the node."""
