"""Text for people that both the commands and the chat show. Nothing here prints or asks."""
