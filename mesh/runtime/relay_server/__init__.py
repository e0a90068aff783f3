"""The `zenmesh relay` server, which admits a federation's members and relays their connections."""
