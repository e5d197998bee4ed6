"""Where a community's people are, and what its gateway needs for that."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.cli import domain as https
from dcnr.cli.founding import questions
from dcnr.cli.gateway import require_packages
from dcnr.runtime.home.ports import is_free

_HTTP_PORTS = range(8000, 8100)


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """The settings of a founding that depend on where people are."""

    domain: str = ""
    """The community's domain name; '' = people are in the local network."""
    acme_directory: str = ""
    system: bool = False
    """Whether the services are systemd units of the system."""


def ask_place(interview: questions.Interview, accept_terms: bool) -> Place:
    """Asks where people are, and checks the account, the DNS record and the consent that a domain name needs."""
    ask, answers = interview.answer, interview.answers
    require_packages()
    directory = answers.get("acme_directory", "")
    question = "Are the members in this local network (lan), or anywhere (internet)?"
    if ask("people", question, questions.parse_place, "lan") == "lan":
        return Place(acme_directory=directory)
    system = https.needs_system_service()
    domain = ask("domain", "Which domain name points to this machine?", https.parse_domain)
    https.check_domain(domain)
    https.agree_to_terms(directory, accept_terms or answers.get("terms_of") == directory)
    answers["terms_of"] = directory
    return Place(domain=domain, acme_directory=directory, system=system)


def free_http_port() -> int:
    """Returns the port for the pages of a community without a domain name."""
    return next(filter(is_free, _HTTP_PORTS), _HTTP_PORTS[0])
