"""The small internet of :mod:`dcnr.devtools.namespaces`, with what tests need in it: firewalls, names, delays and processes."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import pytest

from dcnr.base.platform.children import ChildProcess
from dcnr.devtools import namespaces
from dcnr.devtools.namespaces import missing
from dcnr.runtime.local.forks import FORK_SERVERS
from tests.e2e.inside import SETTINGS


def require_namespaces() -> None:
    """Skip the test where there are no namespaces."""
    if reason := missing():
        pytest.skip(reason)


@dataclass(frozen=True, slots=True, kw_only=True)
class Host(namespaces.Host):
    """A namespace with firewalls, names and processes."""

    _started: list[ChildProcess] = field(default_factory=list)

    def forward(self, port: int, to: Host) -> None:
        """Let this router pass connections from outside to a host behind it."""
        chain = f'type nat hook prerouting priority dstnat; iifname "wan" tcp dport {port} dnat ip to {to.ipv4};'
        self.run("nft", "-f", "-", stdin=f"table inet port{port} {{ chain incoming {{ {chain} }}\n}}")

    def allow_only(self, port: int) -> None:
        """Give this host a firewall with one open port."""
        chain = f'type filter hook input priority filter; iifname "eth0" tcp dport != {port} ct state new drop;'
        self.run("nft", "-f", "-", stdin=f"table inet firewall {{ chain incoming {{ {chain} }}\n}}")

    @contextlib.contextmanager
    def cut_off(self, *others: Host) -> Iterator[None]:
        """In the block, all IPv4 packets between this host and some others are lost."""
        addresses = ", ".join(other.ipv4 for other in others)
        incoming = f"type filter hook input priority filter; ip saddr {{ {addresses} }} drop;"
        outgoing = f"type filter hook output priority filter; ip daddr {{ {addresses} }} drop;"
        self.run("nft", "-f", "-", stdin=f"table inet cut {{ chain a {{ {incoming} }}\nchain b {{ {outgoing} }}\n}}")
        try:
            yield
        finally:
            self.run("nft", "delete", "table", "inet", "cut")

    def resolve(self, records: Mapping[str, Sequence[str]]) -> None:
        """Let this host know these names with their addresses, and no others. It holds for processes that start after the first call."""
        folder = SETTINGS / self.name
        folder.mkdir(parents=True, exist_ok=True)
        known = {"localhost": ["127.0.0.1"], os.uname().nodename: ["127.0.0.1"], **records}
        (folder / "hosts").write_text(
            "".join(f"{one} {name}\n" for name, addresses in known.items() for one in addresses)
        )
        (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")

    def received_bytes(self) -> int:
        return int(self.run("cat", "/sys/class/net/eth0/statistics/rx_bytes"))

    def start(self, command: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """A process that ends with the internet at the latest."""
        process = subprocess.Popen(self.command(*command), **options)
        self._started.append(process)
        return process

    def fork(
        self, loaded: str, environment: Mapping[str, str], errors: IO[bytes], module: str, *arguments: str
    ) -> ChildProcess:
        """The same for ``python -m MODULE ARGUMENTS``, from the server that has ``loaded`` most of it."""
        inside = "tests.e2e.inside"
        process = FORK_SERVERS.popen(inside, [self.name, module, *arguments], environment, errors, loaded)
        self._started.append(process)
        return process

    def end(self) -> None:
        for process in self._started:
            process.kill()
            process.wait()
            for file in (process.stdin, process.stdout):
                if file is not None:
                    file.close()


class Internet(namespaces.Internet[Host]):
    def __init__(self) -> None:
        super().__init__(Host)

    def __exit__(self, *details: object) -> None:
        for host in self.hosts:
            host.end()
            shutil.rmtree(SETTINGS / host.name, ignore_errors=True)
        super().__exit__(*details)

    def resolve(self, records: Mapping[str, Sequence[str]]) -> None:
        """:meth:`Host.resolve` for all hosts that exist."""
        for host in self.hosts:
            host.resolve(records)

    @contextlib.contextmanager
    def delayed(self, delay_s: float) -> Iterator[None]:
        """In the block, each frame on the public segment takes ``delay_s`` more. They pass through a Python program, which suits no downloads."""
        public = Host(name=self._full("public"), ipv4="", ipv6="")
        ports = public.run("ls", "/sys/class/net/segment/brif").split()
        command = [sys.executable, str(Path(__file__).with_name("delay_line.py")), str(delay_s), *ports]
        try:
            assert public.start(command, stdout=subprocess.PIPE).stdout.readline()
            self._batch("public", *(f"link set {port} nomaster" for port in ports))
            yield
        finally:
            self._batch("public", *(f"link set {port} master segment" for port in ports))
            public.end()
