"""Answers questions from a community's documents and corrections. Start reading at ``plan``."""
