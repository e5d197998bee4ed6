"""A small internet in Linux's network namespaces: hosts on one public segment, and homes behind routers that translate addresses.

Every home uses the same private addresses, as real ones do. It needs root, ``ip`` (Debian's iproute2) and ``nft`` (nftables). Nothing in it
can reach another network. The names of namespaces contain the id of their maker, so that the next run removes what a killed one has left.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import Self

import psutil

PREFIX = "dcnr"
DEFAULT_PORTS = "50050-50150"
"""Linux draws the source ports of connections from a range that includes these, and an ended connection blocks its port for a minute."""
_CLONE_NEWNET = 0x40000000

FIREWALL = """
table inet home {
  chain outgoing { type nat hook postrouting priority srcnat; oifname "wan" masquerade; }
  chain forwarded {
    type filter hook forward priority filter; policy drop;
    iifname "lan" accept
    ct state established,related accept
    ct status dnat accept
  }
  chain incoming { type filter hook input priority filter; iifname "wan" meta l4proto tcp ct state new drop; }
}
"""
"""What a home's router does: connections from inside leave with its own address, and none comes in."""


def run(*command: str, stdin: str | None = None) -> str:
    """Runs a program with the input ``stdin``, and returns its output. Raises ``OSError`` if it fails."""
    done = subprocess.run(command, input=stdin, capture_output=True, encoding="utf-8", check=False, timeout=30)
    if done.returncode:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout


@cache
def missing() -> str:
    """Why namespaces cannot be used here; empty if they can."""
    if sys.platform != "linux" or psutil.Process().uids().effective != 0:
        return "network namespaces need Linux and root"
    for program in ("ip", "nft"):
        if shutil.which(program) is None:
            return f"{program} is not installed (apt-get install iproute2 nftables)"
    name = f"{PREFIX}-{os.getpid()}-try"
    try:
        run("ip", "netns", "add", name)
        try:
            run("ip", "netns", "exec", name, "nft", "-f", "-", stdin=FIREWALL)
        finally:
            run("ip", "netns", "del", name)
    except OSError as error:
        return str(error)
    return ""


def enter(namespace: int) -> None:
    """Moves this thread into the network namespace of an open file descriptor."""
    if ctypes.CDLL(None, use_errno=True).setns(namespace, _CLONE_NEWNET):
        raise OSError(ctypes.get_errno(), "no way into a network namespace")


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A namespace. ``ipv4`` and ``ipv6`` are its own addresses."""

    name: str
    ipv4: str
    ipv6: str

    def command(self, *command: str) -> list[str]:
        return ["ip", "netns", "exec", self.name, *command]

    def run(self, *command: str, stdin: str | None = None) -> str:
        return run(*self.command(*command), stdin=stdin)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets, threads and processes that this thread creates in the block belong to this host."""
        with Path("/proc/thread-self/ns/net").open("rb") as own, Path("/run/netns", self.name).open("rb") as file:
            enter(file.fileno())
            try:
                yield
            finally:
                enter(own.fileno())


class Internet[H: Host]:
    """A context manager for namespaces, which are objects of ``host_type``. They end with it, and so do their processes."""

    def __init__(self, host_type: type[H]) -> None:
        self.hosts: list[H] = []
        self._host_type = host_type
        self._names: list[str] = []
        self._numbers = itertools.count(1)

    def __enter__(self) -> Self:
        _remove_left()
        self._add("public")
        self._batch("public", "link add name segment type bridge", "link set segment up")
        return self

    def __exit__(self, *_details: object) -> None:
        for name in reversed(self._names):
            _remove(name)

    def host(self, name: str) -> H:
        """A host on the public segment."""
        number = next(self._numbers)
        full = self._add(name)
        ipv4, ipv6 = f"198.51.100.{number}", f"2001:db8::{number:x}"
        self._join(full, "eth0", number, ipv4, ipv6)
        return self._made(full, ipv4, ipv6)

    def home(self, name: str, *hosts: str, behind: H | None = None) -> tuple[H, list[H]]:
        """A router, which translates addresses, and hosts behind it. ``ipv4`` and ``ipv6`` of the router are its outer ones: on the public
        segment, or in the network of the router ``behind``, as for a guest network or a virtual machine."""
        number = next(self._numbers)
        if behind is None:
            network, public = 7, self._made(self._add(name), f"198.51.100.{number}", f"2001:db8::{number:x}")
            self._join(public.name, "wan", number, public.ipv4, public.ipv6)
        else:
            network, public = 8, self._plug(behind, 7, 100 + number, name, "wan")
        self._batch(
            name,
            "link add name lan type bridge",
            f"address add 192.168.{network}.1/24 dev lan",
            f"address add fd0{network}::1/64 dev lan nodad",
            "link set lan up",
        )
        run(*public.command("sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"))
        public.run("nft", "-f", "-", stdin=FIREWALL)
        return public, [self._plug(public, network, place, host, "eth0") for place, host in enumerate(hosts, 2)]

    def renumber(self, router: H) -> H:
        """Gives a router on the public segment other addresses, as a provider does after a reconnect, and returns it with those. The
        kernel forgets the connections that it has translated to the old ones."""
        number = next(self._numbers)
        renumbered = replace(router, ipv4=f"198.51.100.{number}", ipv6=f"2001:db8::{number:x}")
        for line in (
            "address flush dev wan scope global",
            f"address add {renumbered.ipv4}/24 dev wan",
            f"address add {renumbered.ipv6}/64 dev wan nodad",
        ):
            run("ip", "-n", router.name, *line.split())
        return renumbered

    def _plug(self, router: H, network: int, place: int, name: str, interface: str) -> H:
        """A new namespace in the network of a router."""
        host = self._made(self._add(name), f"192.168.{network}.{place}", f"fd0{network}::{place:x}")
        for line in (
            f"link add name to{place} type veth peer name {interface} netns {host.name}",
            f"link set to{place} master lan up",
        ):
            run("ip", "-n", router.name, *line.split())
        self._batch(
            name,
            f"address add {host.ipv4}/24 dev {interface}",
            f"address add {host.ipv6}/64 dev {interface} nodad",
            f"link set {interface} up",
            f"route add default via 192.168.{network}.1",
            f"-6 route add default via fd0{network}::1",
        )
        return host

    def _made(self, full: str, ipv4: str, ipv6: str) -> H:
        host = self._host_type(name=full, ipv4=ipv4, ipv6=ipv6)
        self.hosts.append(host)
        return host

    def _add(self, name: str) -> str:
        full = self._full(name)
        run("ip", "netns", "add", full)
        self._names.append(full)
        run("ip", "-n", full, "link", "set", "lo", "up")
        run("ip", "netns", "exec", full, "sysctl", "-qw", f"net.ipv4.ip_local_reserved_ports={DEFAULT_PORTS}")
        return full

    def _full(self, name: str) -> str:
        return f"{PREFIX}-{os.getpid()}-{name}"

    def _join(self, full: str, interface: str, number: int, ipv4: str, ipv6: str) -> None:
        """Connect a namespace to the public segment."""
        self._batch("public", f"link add name to{number} type veth peer name {interface} netns {full}")
        self._batch("public", f"link set to{number} master segment up")
        for line in (
            f"address add {ipv4}/24 dev {interface}",
            f"address add {ipv6}/64 dev {interface} nodad",
            f"link set {interface} up",
        ):
            run("ip", "-n", full, *line.split())

    def _batch(self, name: str, *lines: str) -> None:
        for line in lines:
            run("ip", "-n", self._full(name), *line.split())


def _remove(name: str) -> None:
    """Delete a namespace with the processes in it, except this one, whose threads may have entered it."""
    with contextlib.suppress(OSError):
        for pid in set(map(int, run("ip", "netns", "pids", name).split())) - {os.getpid()}:
            with contextlib.suppress(psutil.NoSuchProcess):
                psutil.Process(pid).kill()
        run("ip", "netns", "del", name)


def _remove_left() -> None:
    """Remove the namespaces of runs that were killed."""
    for name in run("ip", "netns", "list").split():
        prefix, _, rest = name.partition("-")
        maker = rest.partition("-")[0]
        if prefix == PREFIX and maker.isdecimal() and not psutil.pid_exists(int(maker)):
            _remove(name)
