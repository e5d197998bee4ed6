"""Data-parallel training: any number of contributors compute the microbatches of each step. Start with ``strategy`` and ``step``."""
