"""The NVIDIA GPUs that the system's driver knows, and the build of torch that supports each."""

from __future__ import annotations

import platform
import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass

from dcnr.base.installation import TORCH, pip_command

_INDEX = "https://download.pytorch.org/whl/cu132"
"""The index of the tested torch's default CUDA build. No other build of it supports older cards or drivers."""
_CAPABILITIES = {"x86_64": range(75, 130), "aarch64": range(80, 130)}
"""The compute capabilities, times ten, for which that build has kernels."""
_DRIVER = 580
"""The oldest major version of NVIDIA's driver that it supports."""
_QUERY_S = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Card:
    """An NVIDIA GPU."""

    name: str
    capability: int = 0
    """The card's compute capability times ten, such as 86 for 8.6; 0 = the driver does not tell."""
    driver: int = 0
    """The major version of the driver."""


def find_card(name: str = "") -> Card | None:
    """Returns the GPU with this name, or else the first, whatever torch's build is."""
    for fields in ("name,compute_cap,driver_version", "name"):  # Old drivers refuse the first query.
        with suppress(OSError, subprocess.SubprocessError):
            command = ["nvidia-smi", f"--query-gpu={fields}", "--format=csv,noheader"]
            lines = subprocess.run(
                command, capture_output=True, encoding="latin-1", timeout=_QUERY_S, check=True
            ).stdout
            cards = [_card(line.strip()) for line in lines.splitlines() if line.strip()]
            return min(cards, key=lambda card: card.name != name, default=None)
    return None


def _card(line: str) -> Card:
    if match := re.fullmatch(r"(.*), (\d+)\.(\d), (\d+)[\d.]*", line):
        return Card(name=match[1], capability=int(match[2] + match[3]), driver=int(match[4]))
    return Card(name=line.partition(",")[0])


def build_advice(card: Card | None) -> str:
    """Says which build of torch supports a GPU, and which driver that needs."""
    if card is None or not card.capability:
        return "for an NVIDIA GPU, install its newest driver. `dcnr doctor` then names the CUDA build of torch that supports it"
    about = f"compute capability {card.capability / 10:.1f}"
    if card.capability not in _CAPABILITIES.get(platform.machine(), ()):
        return f"no known build of torch supports its {about}: --device cpu leaves this GPU alone"
    update = ""
    if card.driver < _DRIVER:
        update = f"update the driver from {card.driver} to {_DRIVER} or newer, and "
    command = pip_command("--force-reinstall", TORCH, "--index-url", _INDEX)
    return f"{update}install the CUDA build of torch for its {about} (3 GB): {command}"
