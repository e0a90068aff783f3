"""The data that a step's function uses besides its arguments, and its changes to any data.

    bytecode ──► variables ──► hashing ──► step_data ──► actions
                     └── ownership ──┘

Only hashes are stored, and a replay restores nothing. docs/reference/replay.md has the rules.
"""
