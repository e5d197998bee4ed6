"""Retrieval-augmented generation from a community's documents and reviewed corrections. Start reading at ``plan``."""
