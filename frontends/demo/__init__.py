"""`zenmesh demo`: real nodes on this machine. `story` runs it; the other modules are its agents and its data."""
