"""A stand-in for Windows' table of connections, in every process of ``tools/windows-python``.

Wine names no process for gRPC's sockets or for those of Linux programs, and stalls all processes while it lists them.
It has one account, so here every connection is that account's. Tests of the real table use ``is_own.__wrapped__``.
"""

from functools import wraps

from dcnr.base.platform import sockets

sockets.is_own = wraps(sockets.is_own)(lambda source, target: True)
