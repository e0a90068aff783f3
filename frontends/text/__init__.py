"""Human-readable text shared by the CLI and the chat. Nothing here prints or prompts."""
