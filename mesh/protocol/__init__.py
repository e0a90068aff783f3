"""The node as a state machine: it takes events and returns effects, and uses neither sockets nor clocks."""
