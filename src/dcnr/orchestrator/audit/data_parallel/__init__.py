"""Audits of data-parallel training: recomputation of contributors' gradient sums."""
