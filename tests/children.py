"""Inspects child processes, any of which may end between being listed and being read."""

from contextlib import suppress

import psutil


def is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def children_running(program, pid=None, recursive=False):
    """The living children of ``pid``, by default of this process, that have ``program`` as an argument."""
    running = []
    for child in psutil.Process(pid).children(recursive=recursive):
        with suppress(psutil.NoSuchProcess):
            if is_alive(child) and program in child.cmdline():
                running.append(child)
    return running
