"""Where the project's files are."""

from pathlib import Path

ROOT = Path(__file__).parent.parent
SRC = ROOT / "src"
STARTUP = ROOT / "tests" / "startup"
"""The folder with the ``sitecustomize`` module of the processes that tests start."""
KERNEL_CACHE = ROOT / "build" / "kernels"
"""The machine code that all tests share, also between runs. Its files are named after the hash of their LLVM IR."""
