"""The web server: serves the web UI and the remote API from a process separate from the node."""
