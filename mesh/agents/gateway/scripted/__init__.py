"""A model server that follows a script. `lent update` tries new agents with it, and so do the tests."""
