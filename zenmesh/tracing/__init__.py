"""OpenTelemetry support that clients, workers and nodes share. It requires only the standard library."""
