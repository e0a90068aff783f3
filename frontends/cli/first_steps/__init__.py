"""Commands for getting started: `up`, `down`, `demo` and `web`."""
