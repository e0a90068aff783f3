"""`zenmesh demo`: runs a federation of real nodes on this machine.

The `story` module drives the demo. The other modules provide its agents and sample data.
"""
