"""The kinds of durable step: `step`, `once`, `call`, `start`, `ask`, `receive` and named sleeps.

Each module implements methods of `Task`. `replay` decides when a step receives its stored outcome.
"""
