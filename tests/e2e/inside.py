"""Another module's ``main`` in a network namespace: ``python -m tests.e2e.inside NAMESPACE MODULE ARGUMENTS``.

Unlike ``ip netns exec``, it can be forked from a server that has loaded torch.
"""

from __future__ import annotations

import ctypes
import importlib
import sys
from typing import IO

CLONE_NEWNET = 0x40000000


def enter(namespace: IO[str]) -> None:
    """Move this thread into the network namespace of an open file."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), f"no way into the namespace {namespace.name}")


def main() -> None:
    _, namespace, module, *arguments = sys.argv
    with open(f"/run/netns/{namespace}") as file:
        enter(file)
    # A PNode that has to start itself again does it with these words.
    sys.argv = [module, *arguments]
    sys.orig_argv = [sys.executable, "-P", "-m", *sys.argv]
    importlib.import_module(module).main()


if __name__ == "__main__":
    main()
