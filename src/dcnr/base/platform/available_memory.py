"""The memory that is available to this process: the machine's free memory, or less if a cgroup limits it.

Containers and systemd services have cgroup limits. The kernel kills a process that exceeds them, and the machine's own figures do not show
them (cgroups(7), and "Memory" in the kernel's cgroup-v2 and cgroup-v1).
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil


def available_bytes(root: Path = Path("/")) -> int:
    """Returns the minimum of the free memory of the machine and of this process's cgroups. ``root``: where /proc and /sys are found."""
    left = [psutil.virtual_memory().available]
    for folder, files in _cgroups(root):
        try:
            left.append(_left(folder, files))
        except (OSError, ValueError):  # The topmost cgroup has no such files, and "max" is no limit.
            continue
    return max(0, min(left))


@dataclass(frozen=True, slots=True, kw_only=True)
class _CgroupFiles:
    """Names of the files of a memory cgroup."""

    limit: str
    use: str
    cache: str
    """Key in memory.stat for the reclaimable file cache."""


_FILES = {
    "cgroup2": _CgroupFiles(limit="memory.max", use="memory.current", cache="inactive_file"),
    "cgroup": _CgroupFiles(limit="memory.limit_in_bytes", use="memory.usage_in_bytes", cache="total_inactive_file"),
}
"""Names of a cgroup's files for memory limit and usage, by file system type: ``cgroup2`` (version 2) or ``cgroup`` (version 1)."""


def _cgroups(root: Path) -> Iterator[tuple[Path, _CgroupFiles]]:
    """The folders of this process's memory cgroups, starting with the topmost ones."""
    try:
        memberships = (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines()
        mounts = (root / "proc/self/mountinfo").read_text(encoding="utf-8").splitlines()
    except OSError:  # Not Linux, or a kernel without cgroups.
        return
    paths: dict[str, str] = {}
    for line in memberships:
        _, controllers, path = line.split(":", 2)
        if not controllers:
            paths["cgroup2"] = path
        elif "memory" in controllers.split(","):
            paths["cgroup"] = path
    for line in mounts:
        place, _, kind = line.partition(" - ")
        try:
            top, mounted_at = place.split(" ")[3:5]
            # The source may be empty, and some file systems do not escape the spaces in their options.
            filesystem, _, options = kind.split(" ", 2)
        except ValueError:
            continue
        if filesystem not in paths or (filesystem == "cgroup" and "memory" not in options.split(",")):
            continue
        # A container may see its own cgroup as the topmost one, but read the name that it has outside.
        parts = Path(os.path.relpath(paths[filesystem], top)).parts
        parts = () if ".." in parts else parts
        mount = root / mounted_at.lstrip("/")
        for depth in range(len(parts) + 1):
            yield mount.joinpath(*parts[:depth]), _FILES[filesystem]


def _left(folder: Path, files: _CgroupFiles) -> int:
    """Free memory of a cgroup. File caches count as free. Raises ``OSError`` and ``ValueError``."""
    most, used = (int((folder / name).read_bytes()) for name in (files.limit, files.use))
    statistics = dict(line.split() for line in (folder / "memory.stat").read_text(encoding="utf-8").splitlines())
    return most - used + int(statistics.get(files.cache, 0))
