"""The operating system: files, child processes, threads, memory and terminals.

``posix`` and ``windows`` have what differs between the systems: the same modules with the same functions, which ``posix`` documents.
Elsewhere, a lint rule refuses ``fcntl``, ``resource``, signals, ``exec`` and the other calls that only one side has.
"""

import sys

if sys.platform == "win32":
    from dcnr.base.platform.windows import files, machine, memory, processes, sandbox, sleep, sockets, waits
else:
    from dcnr.base.platform.posix import files, machine, memory, processes, sandbox, sleep, sockets, waits

__all__ = ["files", "machine", "memory", "processes", "sandbox", "sleep", "sockets", "waits"]
