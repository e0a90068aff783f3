"""`zenmesh project`: proposes a project's `.zenmesh.toml`, and tries it without a model."""
