"""Sets the length of the session that an organizer's button starts, as ``--steps`` and ``--lr`` do for the command.

The page has no such choice, and the default takes hours at the real size. So the test's own server loads this module into its Python.
"""

import os
import sys

VARIABLE = "REQUESTED_TRAINING"
"""Has a JSON object with ``steps``, and optionally ``lr``."""
CHECKPOINT_EVERY = 2


def apply():
    if VARIABLE not in os.environ or "dcnr.orchestrator.process.training_step" not in sys.orig_argv:
        return
    import json
    from functools import partialmethod

    from dcnr import AdamW
    from dcnr.client.connect import AsyncClient

    options = json.loads(os.environ[VARIABLE])
    if "lr" in options:
        options["optimizer"] = AdamW(lr=options.pop("lr"))
    AsyncClient.train = partialmethod(AsyncClient.train, checkpoint_every=CHECKPOINT_EVERY, **options)
