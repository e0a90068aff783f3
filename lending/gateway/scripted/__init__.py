"""A scripted mock model server. `lent update` and the tests use it to try out agents."""
