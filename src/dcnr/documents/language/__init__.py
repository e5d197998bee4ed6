"""Reads text of any language: folding, word lists, index terms, dates and sentences."""
