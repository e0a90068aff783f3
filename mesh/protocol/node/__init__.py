"""The node as a whole: its composition and its reports."""
