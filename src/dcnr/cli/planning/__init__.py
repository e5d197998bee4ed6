"""Predicts what PNodes can train and serve, and how fast; explains the placements of running sessions."""
