"""Components that zenmesh installs outside a home: its system service, and coding agents."""
