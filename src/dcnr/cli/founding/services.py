"""Gives a home that has a community its services: after a restore, or after the home was copied to this machine."""

from __future__ import annotations

from typing import Any

from dcnr.cli.founding.place import ask_place, free_http_port
from dcnr.cli.founding.questions import Interview
from dcnr.cli.founding.record import Record
from dcnr.cli.founding.runner import StepRunner, await_orchestrator, running_services
from dcnr.cli.options import ORCHESTRATOR
from dcnr.gateway.web_server import reachable_url
from dcnr.runtime.home.ports import is_free
from dcnr.runtime.process.joining import is_member
from dcnr.runtime.process.state import joined_home


def lacking(record: Record) -> list[str]:
    """Returns the names of the services of a founding that do not run on this machine."""
    names = ["orchestrator", "gateway"]
    if "join" in record.done and is_member(joined_home()):
        names.append("join")
    return [name for name in names if name not in running_services()]


class Services(StepRunner):
    """Installs the services that are missing or whose options have changed, and starts those that are stopped."""

    def __init__(self, record: Record, root: Any, accept_terms: bool) -> None:
        self._place = ask_place(Interview(answers=record.answers, yes=True), accept_terms)
        super().__init__(record, root, system=self._place.system)

    def run(self) -> str:
        """Returns the address of the pages."""
        place, answers = self._place, self._record.answers
        bucket, missing = answers.get("store", ""), lacking(self._record)
        self._install_orchestrator(bucket)
        if place.domain:
            url = f"https://{place.domain}"
            self._install_https_gateway(place.domain, place.acme_directory)
        else:
            if not answers.get("http_port") or ("gateway" in missing and not is_free(int(answers["http_port"]))):
                answers["http_port"] = str(free_http_port())
            listen = f"0.0.0.0:{answers['http_port']}"
            url = reachable_url("https", listen)
            public = ("--public-url", url) if bucket else ()
            self._install("gateway", "--network", ORCHESTRATOR, "--listen", listen, *public)
        if "join" in missing:  # Its home has its options.
            self._install("join")
        await_orchestrator()
        return url
