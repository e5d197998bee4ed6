"""Turns ranked quotes into an answer of the documents' own words. Start reading at ``findings``."""
