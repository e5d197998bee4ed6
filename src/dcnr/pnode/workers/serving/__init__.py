"""A PNode's serving processes: their supervision, their main loop, and the messages between pipeline stages."""
