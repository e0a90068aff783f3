"""Text formatting shared by the CLI and the chat. This package never prints or prompts."""
