"""Hybrid search for passages, by keywords and by meaning. Start reading at ``ranking``."""
