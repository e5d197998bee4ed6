"""Reads a community's documents in a sandbox, and cuts them into passages."""
