"""The error for typed values. Stored histories name the class with this module, so it must not move."""


class InvalidValue(ValueError):
    """A value does not match its type. The message names the invalid fields, but does not quote their values."""
