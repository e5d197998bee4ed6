"""Tools for developers. No other part of the product depends on them.

- ``sim``: the deterministic simulator of ``dcnr simulate``.
- ``bench``: the benchmarks of ``dcnr bench``.
- ``faults``: ``dcnr demo`` and ``dcnr chaos``, which kill real processes.
"""
