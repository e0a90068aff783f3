"""Checks the guarantees of durable agents: steps, once-only actions, answers, messages, sessions and shared tasks."""
