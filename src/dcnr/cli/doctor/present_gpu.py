"""Finds out without llama.cpp or torch whether this machine has a GPU."""

from __future__ import annotations

import os
import platform
import sys
from contextlib import suppress
from pathlib import Path

from dcnr.cli.doctor.nvidia import find_card

_VENDORS = {"0x10de": "an NVIDIA GPU", "0x1002": "an AMD GPU", "0x8086": "an Intel GPU"}
"""The GPUs with Vulkan drivers, by their PCI vendor id."""
_RENDERERS = Path("/sys/class/drm")


def present_gpu() -> str:
    """Names a GPU of this machine; '' = none was found."""
    if sys.platform == "darwin":
        return "the Apple GPU" if platform.machine() == "arm64" else ""
    if card := find_card():
        return card.name
    if sys.platform == "win32":  # Graphics drivers install this library.
        library = Path(os.environ.get("SYSTEMROOT", ""), "System32", "vulkan-1.dll")
        return "a GPU with Vulkan" if library.exists() else ""
    vendors = set()
    for file in _RENDERERS.glob("renderD*/device/vendor"):
        with suppress(OSError):
            vendors.add(file.read_text(encoding="ascii").strip())
    return next((name for vendor, name in _VENDORS.items() if vendor in vendors), "")
