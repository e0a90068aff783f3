"""Support for coding agents: the adapter that runs them, and the settings from their presets."""
