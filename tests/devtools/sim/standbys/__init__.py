"""The simulated community with standbys: ``world`` has the ``site``s, ``script`` draws what happens, and ``checker`` observes it."""
