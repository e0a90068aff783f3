"""The things that zenmesh installs outside of a home: its service, and coding agents."""
