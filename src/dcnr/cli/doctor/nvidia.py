"""The NVIDIA GPUs that the system's driver knows, and the build of torch that supports each."""

from __future__ import annotations

import platform
import re
import subprocess
from contextlib import suppress
from dataclasses import dataclass

from dcnr.installation import TORCH, pip_command

_BUILDS = {
    "x86_64": {"cu130": range(75, 130), "cu126": range(50, 100)},
    "aarch64": {"cu130": range(80, 130), "cu126": range(80, 100)},
}
"""The compute capabilities, times ten, for which the builds of torch 2.13 and 2.14 have kernels. The preferred build is first."""
_DRIVERS = {"cu130": 580, "cu126": 525}
"""The oldest major version of NVIDIA's driver that each CUDA build of torch supports."""
_QUERY_S = 10
_INDEXES = "https://download.pytorch.org/whl/"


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
    builds = [build for build, supported in _BUILDS.get(platform.machine(), {}).items() if card.capability in supported]
    if not builds:
        return f"no known build of torch supports its {about}: --device cpu leaves this GPU alone"
    build = next((build for build in builds if card.driver >= _DRIVERS[build]), builds[0])
    update = ""
    if card.driver < _DRIVERS[build]:
        update = f"update the driver from {card.driver} to {_DRIVERS[build]} or newer, and "
    command = pip_command("--force-reinstall", TORCH, "--index-url", _INDEXES + build)
    return f"{update}install the CUDA build of torch for its {about} (3 GB): {command}"
