"""The ``dcnr`` command. ``main`` has the table of commands, each of which has a file and imports what it needs late.

- ``founding``, ``doctor``, ``service``: ``dcnr init``, ``dcnr doctor`` and ``dcnr service``.
- ``planning``: the forecasts of ``dcnr plan``, and the reasons of ``dcnr explain``.
- ``verification``: recomputes a session's steps, the evidence against a PNode, or an imported model.
- ``show``: tables and other output. ``processes``: the fork server of local networks.
"""

import sys

# Windows' dcnr.exe is also an archive on this path. importlib.metadata would keep it open, so that no upgrade could rename it.
sys.path[:] = [entry for entry in sys.path if not entry.lower().endswith(".exe")]
