"""The steps of ``dcnr init``. Each is a ``dcnr`` command, which is shown and then run in this process."""

from __future__ import annotations

import gc
import io
import json
import os
import sys
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from typing import Any

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.founding.questions import NONE
from dcnr.cli.founding.record import ORCHESTRATOR_PORT, Record, charter_file
from dcnr.cli.options import ORCHESTRATOR
from dcnr.cli.service.definition import installed
from dcnr.cli.service.lifecycle import MANAGERS
from dcnr.cli.show.invitations import print_qr_code
from dcnr.cli.show.output import EXIT_FAILURE, say, warn
from dcnr.huggingface.sources import local_gguf, means_gguf
from dcnr.platform import allocator
from dcnr.platform.shell import quote
from dcnr.roles.web import reachable_url

_TRUSTED_DAYS = 365
_ADVICE = f"""
The model answers while a machine that runs it is plugged in, with its lid open.
Machines can only join if all firewalls allow TCP port {ORCHESTRATOR_PORT} of this one.
Your own is trusted for {_TRUSTED_DAYS} days. `dcnr status` says when to renew that.
Members can review and vote after `dcnr people confirm NAME`.
`dcnr status` shows what needs attention."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The checked answers of a founder."""

    name: str
    founder: str
    documents: str
    model: str
    domain: str
    """The community's domain name; '' = people are in the local network."""
    acme_directory: str
    http_port: int
    """The port of the pages without a domain."""
    system: bool
    """Whether the services are systemd units of the system."""
    compute: bool
    """Whether the founder's PNode runs on this machine."""
    pnode_options: tuple[str, ...]


class Founding:
    """Runs the steps of a plan that ``record`` lacks. ``root``: the parser context of ``dcnr``. A failure raises ``typer.Exit``."""

    def __init__(self, plan: Plan, record: Record, root: Any) -> None:
        self._plan, self._record, self._root = plan, record, root
        self._http = f"0.0.0.0:{plan.http_port}"
        self._url = f"https://{plan.domain}" if plan.domain else reachable_url("http", self._http)

    def run(self) -> None:
        plan = self._plan
        os.environ["DCNR_NETWORK"] = ORCHESTRATOR  # The user's default may be another community.
        allocator.use_one_arena()  # A small server needs the memory of one step's threads for the next step.
        self._start_community()
        self._add_model()
        has_all_documents = self._add_documents()
        if plan.compute and not self._resume("join"):
            invite = self._own_invite()
            self._run(*self._installing("join", invite, *plan.pnode_options), secret=invite)
            self._finish("join")
        self._print_links()
        self._record.finished = True
        self._record.save()
        if not has_all_documents:
            say(f"Not all documents were added. To see why, or to retry:  dcnr documents add {quote(plan.documents)}")
        say("\nBack up your key now, off this machine. Nobody can govern without it:\n  dcnr identity backup FILE")

    # --- steps ----------------------------------------------------------------------------------------------

    def _start_community(self) -> None:
        plan, charter = self._plan, str(charter_file())
        if "charter" not in self._record.done:
            charter_file().unlink(missing_ok=True)
            self._run_quietly("charter", "new", "--name", plan.name, "--audited-training", "--output", charter)
            self._finish("charter")
        # With a charter, an orchestrator refuses the store of any other community.
        self._install("orchestrator", "--listen", f"0.0.0.0:{ORCHESTRATOR_PORT}", "--charter", charter)
        if plan.domain:
            authority = ("--acme-directory", plan.acme_directory) if plan.acme_directory else ()
            self._install("gateway", "--network", ORCHESTRATOR, "--domain", plan.domain, "--accept-terms", *authority)
        else:
            self._install("gateway", "--network", ORCHESTRATOR, "--listen", self._http)

    def _add_model(self) -> None:
        with open_client(ORCHESTRATOR) as net:
            current = next((info.release.name for info in net.releases() if info.current), "")
        if current:
            warn(f"\nThe community keeps its model {current}. `dcnr model promote` changes it.")
        else:
            model = self._plan.model
            command = "import-gguf" if means_gguf(model) or local_gguf(model) else "import-hf"
            self._run("model", "promote", self._result("model", command, model, "--yes")["name"])
        self._finish("model")

    def _add_documents(self) -> bool:
        """Returns whether all were added. An unreadable file does not stop the founding."""
        if self._plan.documents != NONE:
            try:
                self._run("documents", "add", self._plan.documents, "--yes")
            except typer.Exit as ended:
                if ended.exit_code != EXIT_FAILURE:
                    raise
                return False
        return True

    def _print_links(self) -> None:
        plan = self._plan
        with open_client(ORCHESTRATOR) as net:
            has_link = any(one.name.casefold() == plan.founder.casefold() for one in net.people())
        own_invite = "" if plan.compute else self._own_invite()
        invite = self._invite()
        members = self._result("people", "link", "--url", self._url)
        # The founder's key is shown only once, so nothing that can fail comes after it.
        own_link = "" if has_link else self._result("people", "add", plan.founder, "--url", self._url)["link"]
        # The codes and the advice come first, so that all that has to be copied fits the last screen.
        codes = {
            "volunteers' invite": invite["invite"],
            "link for members": members["link"],
            "founder's own link": own_link,
        }
        for subject, text in codes.items():
            if text and sys.stdout.isatty():
                say(f"\nQR code of the {subject}:")
                print_qr_code(text)
        say(_ADVICE)
        if not plan.domain:
            say("This machine serves the pages, so turn off its automatic sleep.")
        say(f"\n{plan.name} is founded. Copy the following now: it is shown only once.")
        if sys.stdout.isatty():
            say("Scroll up for the QR codes.")
        if own_link:
            say(f"\nYour own link, for nobody else:\n  {own_link}")
        else:
            say(f"\nYou have a personal link already. If it is lost:\n  dcnr people renew {quote(plan.founder)}")
        say(f"\nThe link for members ({members['uses']} people, {members['days']:g} days). It opens all documents:")
        say(f"  {members['link']}")
        say(f"\nVolunteers ({invite['uses']} machines, {invite['days']:g} days) install DCNR and type:")
        say(f"  dcnr service install join '{invite['invite']}'")
        if own_invite:
            say("\nTo run the model, type this on your own machine only, which becomes trusted:")
            say(f"  dcnr service install join '{own_invite}' {' '.join(plan.pnode_options)}")

    def _own_invite(self) -> str:
        return str(self._invite("--trusted", "--uses", "1", "--days", str(_TRUSTED_DAYS))["invite"])

    def _invite(self, *options: str) -> Any:
        address = ("--address", f"{self._plan.domain}:{ORCHESTRATOR_PORT}") if self._plan.domain else ()
        return self._result("invite", *options, *address)

    # --- services -------------------------------------------------------------------------------------------

    def _install(self, service: str, *options: str) -> None:
        if not self._resume(service, *options):
            self._run(*self._installing(service, *options))
            self._finish(service, *options)

    def _installing(self, *words: str) -> tuple[str, ...]:
        return ("service", "install", "--system", *words) if self._plan.system else ("service", "install", *words)

    def _resume(self, name: str, *options: str) -> bool:
        """Whether an earlier run has installed this service with these options. If it has stopped since, it is started."""
        service = next((one for one in installed() if one.name == name), None)
        if service is None or self._record.done.get(name) != list(options):
            return False
        if not MANAGERS[service.manager].pid(service):
            self._run("service", "restart", name)
        return True

    def _finish(self, step: str, *options: str) -> None:
        self._record.done[step] = list(options)
        self._record.save()

    # --- commands -------------------------------------------------------------------------------------------

    def _run(self, *words: str, secret: str = "") -> None:
        """Runs a command. ``secret``: an invite, which is not shown."""
        _announce(*("INVITE" if word == secret else word for word in words))
        self._invoke(*words)

    def _result(self, *words: str) -> Any:
        """Runs a command, and returns what it prints with ``--json``."""
        _announce(*words)
        with redirect_stdout(io.StringIO()) as output:
            self._invoke(*words, "--json")
        return json.loads(output.getvalue())

    def _run_quietly(self, *words: str) -> None:
        """Runs a command whose advice on the next steps would mislead. Its output is only shown if it fails."""
        _announce(*words)
        output = io.StringIO()
        try:
            with redirect_stdout(output), redirect_stderr(output):
                self._invoke(*words)
        except typer.Exit:
            sys.stderr.write(output.getvalue())
            raise

    def _invoke(self, name: str, *arguments: str) -> None:
        gc.collect()
        allocator.return_freed_memory()  # The previous step may have parsed a large tokenizer.
        command = self._root.command.commands[name]
        with command.make_context(name, list(arguments), parent=self._root) as context:
            command.invoke(context)


def _announce(*words: str) -> None:
    warn(f"\n$ dcnr {' '.join(map(quote, words))}")
