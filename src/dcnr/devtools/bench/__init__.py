"""``dcnr bench``: a file for each benchmark, listed in ``bench``. ``harness`` and ``processes`` have what they share."""
