"""`zenmesh project`: generate a project's `.zenmesh.toml`, and test it without a model."""
