"""``--domain``: its options, the certificate authority's terms, and what an account needs for ports 80 and 443."""

from __future__ import annotations

import socket
import sys
from contextlib import suppress
from typing import Annotated

import typer

from dcnr.base.platform import files, processes
from dcnr.cli.show.output import agrees, printable, warn
from dcnr.errors import Refused, Unavailable, UsageError
from dcnr.gateway.https.domain import HTTP_PORT, LETS_ENCRYPT, Domain, parse_directory
from dcnr.gateway.https.domain import parse_domain as parse_domain

DomainOption = Annotated[
    str,
    typer.Option(
        metavar="NAME",
        help="Serve https://NAME with a certificate that is obtained and renewed automatically. Needs a DNS record, and ports 80 and 443.",
    ),
]
AcceptTermsOption = Annotated[
    bool, typer.Option("--accept-terms", help="Accept the certificate authority's terms of service without a question.")
]
AcmeDirectoryOption = Annotated[
    str, typer.Option(metavar="URL", help="ACME directory of the certificate authority. Default: Let's Encrypt.")
]
_LETS_ENCRYPT_TERMS = "https://letsencrypt.org/repository/"
_ALLOW_PORTS = "echo net.ipv4.ip_unprivileged_port_start=80 >/etc/sysctl.d/50-dcnr.conf && sysctl --system"


def agree_to_terms(directory: str, accepted: bool) -> None:
    """Asks for consent to an authority's terms unless ``accepted``. Raises :class:`Refused`, and :class:`UsageError` without a terminal."""
    directory = parse_directory(directory)
    if accepted:
        return
    if not sys.stdin.isatty():
        terms = _LETS_ENCRYPT_TERMS if directory == LETS_ENCRYPT else f"termsOfService in {directory}"
        raise UsageError(
            f"a certificate needs your consent to its authority's terms: read {terms}, and add --accept-terms"
        )
    from dcnr.gateway.https.authority import terms_url

    if not (terms := terms_url(directory)):
        return
    warn(f"The certificate authority's terms of service:  {printable(terms)}")
    if not agrees("Do you accept them?"):
        raise Refused("the terms were not accepted, so no certificate was requested")


def record_consent(domain: Domain, accepted: bool) -> None:
    """:func:`agree_to_terms`, once for a home and an authority. Services and child processes, which cannot ask, rely on the record."""
    if not domain.consent_file.exists():
        agree_to_terms(domain.directory, accepted)
        files.make_private_folder(domain.home)
        files.make_private_folder(domain.folder)
        domain.consent_file.touch(0o600)


def check_domain(domain: str) -> None:
    """Checks the DNS records and that the ports are free or a gateway's, without binding them. Raises :class:`Unavailable`."""
    from dcnr.gateway.https.self_check import self_check

    for warning in self_check(domain):
        warn(f"warning: {warning}")


def needs_system_service() -> bool:
    """Whether a gateway with ``--domain`` is to be installed with ``--system``; if not, this account may bind its ports anyway.

    It may ask for sudo's password. Raises :class:`Unavailable` with the remedy if neither works, and for root.
    """
    from dcnr.cli.service.manager import call
    from dcnr.cli.service.systemd import Systemd

    refuse_root()
    may_bind, has_systemd = _may_bind(), Systemd(system=True).is_available()
    if has_systemd:
        warn("A service for ports 80 and 443 is installed with sudo, which may ask for your password.")
        with suppress(Unavailable):
            call("sudo", *(["-n"] if may_bind or not sys.stdin.isatty() else []), "true")
            return True
    if may_bind:
        return False
    obstacle = (
        "cannot use sudo. Use an account that can, or"
        if has_systemd
        else "there is no systemd to grant them. To allow it,"
    )
    raise Unavailable(f"this account may not bind ports 80 and 443, and {obstacle} run as root:  {_ALLOW_PORTS}")


def refuse_root() -> None:
    """Raises :class:`Unavailable` for root, whose services would face the internet with all privileges."""
    if processes.is_root() and sys.platform != "win32":
        raise Unavailable(
            "a service on the internet must not run as root. Leave out sudo, or create an account, and install and run DCNR "
            "there:  adduser dcnr && usermod -aG sudo dcnr && su - dcnr"
        )


def require_ports() -> None:
    """Raises :class:`Unavailable` with the remedy if this process may not bind ports 80 and 443."""
    if not _may_bind():
        raise Unavailable(
            "this account may not bind ports 80 and 443, which --domain needs. Start the gateway or standby with "
            f"`dcnr service install --system`, or run as root:  {_ALLOW_PORTS}"
        )


def _may_bind() -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("0.0.0.0", HTTP_PORT))
        except PermissionError:
            return sys.platform == "win32"  # It has no privileged ports, and reports some occupied ones like this.
        except OSError:
            pass  # The port is occupied, which the system checks after the permission.
    return True
