"""Makes the PNodes of an installation slow: they idle before each update of the weights.

A tiny model's session that has to outlast something else would otherwise take the whole processor meanwhile. So the test's own
installation loads this module into its Python.
"""

import os
import sys

FILE = "step-pause"
"""A file in the installation's folder with the seconds. It must exist when a session starts, and can be deleted at any time."""


def apply():
    path = os.path.join(sys.prefix, FILE)
    if "dcnr.pnode.process.contributing" not in sys.orig_argv or not os.path.exists(path):
        return
    import threading
    from contextlib import suppress

    from dcnr.pnode.data_parallel.tasks import UpdateModel
    from dcnr.runtime.driver import worker

    run_task = worker.outcome

    def run_after_pause(executor, task, request):
        if isinstance(request, UpdateModel):
            with suppress(FileNotFoundError), open(path) as file:
                threading.Event().wait(float(file.read()))
        return run_task(executor, task, request)

    worker.outcome = run_after_pause
