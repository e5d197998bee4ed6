"""A gateway's domain name, with its certificate authority and its files."""

from __future__ import annotations

import hashlib
import socket
from dataclasses import dataclass
from pathlib import Path

LETS_ENCRYPT = "https://acme-v02.api.letsencrypt.org/directory"
HTTP_PORT, HTTPS_PORT = 80, 443


@dataclass(frozen=True, slots=True, kw_only=True)
class Domain:
    """``name``: in ASCII. ``directory``: URL of the authority's ACME directory. ``home``: the gateway's home folder."""

    name: str
    directory: str
    home: Path

    @property
    def folder(self) -> Path:
        """The folder for this authority, so that a certificate of a staging authority is not kept after the trial."""
        return self.home / "acme" / hashlib.sha256(self.directory.encode()).hexdigest()[:12]

    @property
    def consent_file(self) -> Path:
        """An empty file that exists once the operator has accepted the authority's terms."""
        return self.folder / "terms-accepted"

    @property
    def account_file(self) -> Path:
        """The account's private key."""
        return self.folder / "account.key"

    @property
    def certificate_file(self) -> Path:
        """The private key and the chain, in one file so that they are replaced together."""
        return self.folder / f"{self.name}.pem"

    @property
    def orders_file(self) -> Path:
        """The times of the recent orders that have not led to a certificate."""
        return self.folder / f"{self.name}.orders"


def everywhere(port: int) -> str:
    """The listen address for a port on all IPv4 addresses, and on all IPv6 addresses if the system has IPv6."""
    return f"[::]:{port}" if socket.has_dualstack_ipv6() else f"0.0.0.0:{port}"
