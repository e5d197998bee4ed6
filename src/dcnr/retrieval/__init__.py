"""Hybrid search in a network's documents, by keywords and by meaning. Start reading at ``library`` and ``ranking``."""
