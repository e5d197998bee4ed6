"""``dcnr init --as-server``: makes this machine a further server of a community in a bucket, with an orchestrator and a gateway."""

from __future__ import annotations

import asyncio
import re
from typing import Any

from dcnr.base.platform.durable import replace_durably
from dcnr.base.platform.shell import quote
from dcnr.cli import domain as https
from dcnr.cli.founding import bucket
from dcnr.cli.founding.place import ask_place
from dcnr.cli.founding.questions import Interview, parse_place
from dcnr.cli.founding.record import ORCHESTRATOR_PORT, Record, charter_file
from dcnr.cli.founding.runner import StepRunner, await_orchestrator
from dcnr.cli.options import ORCHESTRATOR
from dcnr.cli.show.output import say
from dcnr.cli.show.standbys import ADVISED
from dcnr.errors import Refused, UsageError
from dcnr.runtime.home.charter_files import to_file
from dcnr.runtime.process.state import state_folder

_LAN_PORT = 8000
"""The port of a second server's pages in a local network. Links name it before that server could choose a free one."""


def url_of(name: str, *, lan: bool) -> str:
    """Returns the address of a second server's gateway."""
    return f"https://{name}:{_LAN_PORT}" if lan else f"https://{name}"


def command(store: str, name: str, lan: bool, acme_directory: str) -> str:
    """Returns the command for the second server, which contains no secret."""
    words = ["dcnr", "init", "--store", store, "--as-server", name]
    words += ["--people", "lan"] if lan else ["--accept-terms"]
    if acme_directory and not lan:
        words += ["--acme-directory", acme_directory]
    return " ".join(map(quote, words))


def ask_for_name(interview: Interview, domain: str) -> str:
    """Returns the second server's name. ``domain``: that of the first; '' = both are in a LAN."""

    def parse(text: str) -> str:
        name = _parse_name(text, lan=not domain)
        if name == domain:
            raise UsageError(f"expected another name than this server's, found {name}")
        return name

    kind = "domain name" if domain else "name or address in this network"
    return interview.answer("second_server", f"Which {kind} will the second server have?", parse)


def _parse_name(text: str, *, lan: bool) -> str:
    if not lan:
        return https.parse_domain(text)
    if not re.fullmatch(r"[a-z0-9][a-z0-9.-]*", text.lower()):
        raise UsageError(f"expected a host name or an IPv4 address, without a port, found {text!r}")
    return text.lower()


def serve_here(record: Record, root: Any, accept_terms: bool) -> None:
    """Checks the answers, takes the key, and installs the services that ``record`` lacks. Raises :class:`~dcnr.errors.DCNRError`."""
    answers = record.answers
    if "charter" in record.done:
        raise Refused("this machine has founded a community: type the command with --as-server on the other server")
    if "store" not in answers:
        raise UsageError("--as-server needs the community's bucket: add --store s3://bucket/prefix")
    store, lan = bucket.parse_url(answers["store"]), parse_place(answers.setdefault("people", "internet")) == "lan"
    name = answers["domain"] = _parse_name(answers["as_server"], lan=lan)
    place = ask_place(Interview(answers=answers, yes=True), accept_terms)
    if "key" not in record.done:
        replace_durably(charter_file(), to_file(asyncio.run(bucket.take_key(store))))
        record.done["key"] = []
    record.save()
    _SecondServer(record, root, system=place.system).run(store, name, lan, place.acme_directory)
    say(f"\n{url_of(name, lan=lan)} now serves the community too. `dcnr status` names the other server.")
    say(f"Machines only reach it if all firewalls allow its TCP port {ORCHESTRATOR_PORT}.")


class _SecondServer(StepRunner):
    """Installs a further server's services."""

    def run(self, store: str, name: str, lan: bool, acme_directory: str) -> None:
        (state_folder() / "orchestrator" / ADVISED).touch(0o600)  # Nobody governs from here.
        self._install_orchestrator(store)
        if lan:
            listen, url = f"0.0.0.0:{_LAN_PORT}", url_of(name, lan=True)
            self._install("gateway", "--network", ORCHESTRATOR, "--listen", listen, "--public-url", url)
        else:
            self._install_https_gateway(name, acme_directory)
        await_orchestrator()
