"""What a repository says in `.zenmesh.toml`: its set-up, its check, its services and its needs."""
