"""The tests that run on every system: those with the marker ``portable``. They need neither torch nor POSIX nor root."""

import os
import re
import socket
import sys
from importlib.util import find_spec

import pytest

HAS_TORCH = find_spec("torch") is not None
UNDER_WINE = sys.platform == "win32" and "WINEPREFIX" in os.environ


def second_loopback():
    """Returns another loopback address than 127.0.0.1, or skips the test where the system has none, as macOS by default."""
    address = "127.0.0.2"
    try:
        socket.create_server((address, 0)).close()
    except OSError:
        pytest.skip("this system has only one IPv4 loopback address")
    return address


def is_selected(config):
    """Whether this run selects only portable tests, as ``-m portable`` and ``-m "portable and not trial"`` do."""
    return re.fullmatch(r"portable( and (not )?\w+)*", config.option.markexpr) is not None


def is_marked(file):
    """Whether a test file uses the marker. It is not imported."""
    return re.search(rb"\bmark\.portable\b", file.read_bytes()) is not None
