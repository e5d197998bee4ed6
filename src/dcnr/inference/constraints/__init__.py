"""Constrained decoding with llguidance: JSON schemas as grammars, their validation in a sandbox, and the token masks of a completion."""
