"""Where the project's files are."""

from pathlib import Path

ROOT = Path(__file__).parent.parent
SRC = ROOT / "src"
STARTUP = ROOT / "tests" / "startup"
"""The folder with the ``sitecustomize`` module of the processes that tests start."""
