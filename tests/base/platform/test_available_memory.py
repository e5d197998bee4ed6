"""What a PNode may offer where its cgroup has less than the machine."""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest

from dcnr.base.platform.available_memory import available_bytes

MIB = 1 << 20
V1 = ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file")
V2 = ("memory.max", "memory.current", "inactive_file")


def machine(root: Path, memberships: str, *mounts: str) -> None:
    (root / "proc/self").mkdir(parents=True)
    (root / "proc/self/cgroup").write_text(memberships)
    (root / "proc/self/mountinfo").write_text("".join(f"{mount}\n" for mount in mounts))


def cgroup(folder: Path, names: tuple[str, str, str], limit: int | str, used: int = 0, cache: int = 0) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / names[0]).write_text(f"{limit}\n")
    (folder / names[1]).write_text(f"{used}\n")
    (folder / "memory.stat").write_text(f"anon 1\n{names[2]} {cache}\n")


UNIFIED = "30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw,nsdelegate"


def test_the_smallest_limit_on_the_path_counts(tmp_path: Path) -> None:
    machine(tmp_path, "0::/volunteers.slice/dcnr.service/pnode\n", UNIFIED)
    top = tmp_path / "sys/fs/cgroup"
    cgroup(top / "volunteers.slice", V2, 64 * MIB, used=40 * MIB, cache=10 * MIB)
    cgroup(top / "volunteers.slice/dcnr.service", V2, 50 * MIB, used=3 * MIB)
    cgroup(top / "volunteers.slice/dcnr.service/pnode", V2, "max", used=3 * MIB)
    assert available_bytes(tmp_path) == 34 * MIB
    cgroup(top / "volunteers.slice", V2, "max", used=40 * MIB)
    assert available_bytes(tmp_path) == 47 * MIB
    cgroup(top / "volunteers.slice", V2, 30 * MIB, used=40 * MIB)
    assert available_bytes(tmp_path) == 0


def test_a_container_that_sees_its_own_cgroup_as_the_topmost(tmp_path: Path) -> None:
    machine(tmp_path, "0::/\n", UNIFIED)
    cgroup(tmp_path / "sys/fs/cgroup", V2, 20 * MIB, used=5 * MIB)
    assert available_bytes(tmp_path) == 15 * MIB


def test_mounts_with_spaces_in_their_options_or_without_a_source_do_no_harm(tmp_path: Path) -> None:
    """The first line is one of WSL2 with Docker Desktop."""
    machine(
        tmp_path,
        "0::/\n",
        r"77 76 0:50 / /Docker/host rw,noatime - 9p drvfs rw,dirsync,aname=drvfs;path=C:\Program Files\Docker\Docker;fd=3",
        "78 76 0:51 / /mnt/nothing rw -  tmpfs rw",
        "79 76 0:52 / /mnt/none rw - tmpfs  rw",
        "cut off",
        UNIFIED.replace("cgroup2 cgroup2", "cgroup2 "),
    )
    cgroup(tmp_path / "sys/fs/cgroup", V2, 20 * MIB, used=5 * MIB)
    assert available_bytes(tmp_path) == 15 * MIB


@pytest.mark.parametrize(
    ("top", "below"), [("/", "docker/a1"), ("/docker/a1", ""), ("/docker/another", "")], ids=["machine", "own", "other"]
)
def test_version_1(tmp_path: Path, top: str, below: str) -> None:
    machine(
        tmp_path,
        "5:cpu,cpuacct:/docker/a1\n4:memory:/docker/a1\n1:name=systemd:/docker/a1\n0::/\n",
        f"35 32 0:32 {top} /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct",
        f"36 32 0:33 {top} /sys/fs/cgroup/memory rw,relatime master:9 - cgroup cgroup rw,memory",
        "42 32 0:39 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw",
    )
    cgroup(tmp_path / "sys/fs/cgroup/memory" / below, V1, 20 * MIB, used=12 * MIB, cache=2 * MIB)
    assert available_bytes(tmp_path) == 10 * MIB


@pytest.mark.parametrize("limit", ["max", 9223372036854771712], ids=["version 2", "version 1"])
def test_without_a_limit_the_machine_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: int | str) -> None:
    memory = psutil.virtual_memory()
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    assert available_bytes(tmp_path) == memory.available, "no cgroups at all"
    machine(tmp_path, "0::/\n", UNIFIED)
    assert available_bytes(tmp_path) == memory.available, "no files in the topmost one"
    cgroup(tmp_path / "sys/fs/cgroup", V2, limit)
    assert available_bytes(tmp_path) == memory.available
