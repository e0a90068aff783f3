"""The node as a pure state machine: it receives events and returns effects, without using sockets or clocks."""
