"""Converts typed values, such as inputs, results and answers, to and from JSON."""
