"""Settings of the checks."""

import gc

gc.set_threshold(100_000)  # Syntax trees have many objects, and no cycles.
