"""Commands for getting started: `up`, `down`, `demo`, `chat` and `web`."""
