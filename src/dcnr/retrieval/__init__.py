"""Keyword search in a network's documents. The layers, from the top: ``library``, ``ranking``, ``index`` and ``question``, ``terms``."""
