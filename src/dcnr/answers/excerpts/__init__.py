"""Chooses the sentences of ranked passages that a model reads. Start reading at ``findings``."""
