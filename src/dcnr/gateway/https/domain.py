"""A gateway's domain name, with its certificate authority and its files."""

from __future__ import annotations

import hashlib
import importlib.util
import re
import socket
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from dcnr.base.installation import extra_command
from dcnr.errors import Unavailable, UsageError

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


def parse_domain(text: str) -> str:
    """Returns a domain name in lower-case ASCII, also for its URL. Raises :class:`UsageError`, and :class:`Unavailable` without ``acme``."""
    if importlib.util.find_spec("acme") is None:
        raise Unavailable(f"--domain needs more packages: {extra_command('http')}")
    import idna  # Python's own codec turns ß into ss, which is another domain for browsers.

    with suppress(UnicodeError):
        bare = re.sub(r"(?i)^https?://", "", text.strip()).removesuffix("/")
        name = idna.encode(bare, uts46=True).decode().removesuffix(".")
        if "." in name and not name.rpartition(".")[2].isdecimal():
            return name
    raise UsageError(f"--domain {text!r}: expected a domain name without port or path, such as chat.example.org")


def parse_directory(text: str) -> str:
    if text and not re.fullmatch(r"https://[!-~]+", text):
        raise UsageError(f"--acme-directory {text!r}: expected an https:// URL, such as {LETS_ENCRYPT}")
    return text or LETS_ENCRYPT


def domain_of(name: str, directory: str, home: Path) -> Domain | None:
    """Parses ``--domain`` and ``--acme-directory`` of the gateway in ``home``; ``None`` without a name."""
    return Domain(name=parse_domain(name), directory=parse_directory(directory), home=home) if name else None


def everywhere(port: int) -> str:
    """The listen address for a port on all IPv4 addresses, and on all IPv6 addresses if the system has IPv6."""
    return f"[::]:{port}" if socket.has_dualstack_ipv6() else f"0.0.0.0:{port}"
