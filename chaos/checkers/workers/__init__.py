"""Checks durable agents: steps, once-only actions, answers, messages, sessions, shared tasks and hosted agents."""
