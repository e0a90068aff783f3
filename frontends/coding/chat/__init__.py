"""`zenmesh chat`: a conversation with a coding agent in the terminal."""
