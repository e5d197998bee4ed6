"""Handlers of client requests: models, sessions, releases and event streams."""
