"""Runs the steps of ``dcnr init``. Each is a ``dcnr`` command, which is shown and then run in this process."""

from __future__ import annotations

import gc
import io
import json
import os
import sys
import threading
import time
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

import typer

from dcnr.base.platform import allocator
from dcnr.base.platform.shell import quote
from dcnr.cli.connection import START_CHECK_S, START_MOST_S, open_client
from dcnr.cli.founding.record import ORCHESTRATOR_PORT, Record, charter_file
from dcnr.cli.options import ORCHESTRATOR
from dcnr.cli.service.definition import installed
from dcnr.cli.service.lifecycle import MANAGERS
from dcnr.cli.show.output import warn
from dcnr.errors import Unavailable


class StepRunner:
    """Runs commands, and installs the services that ``record`` lacks. ``root``: the parser context of ``dcnr``. ``system``: whether the
    services are systemd units of the system. A failure raises ``typer.Exit``."""

    def __init__(self, record: Record, root: Any, *, system: bool) -> None:
        self._record, self._root, self._system = record, root, system

    # --- services -------------------------------------------------------------------------------------------

    def _install_orchestrator(self, bucket: str) -> None:
        """``bucket``: the store's URL; '' = the store is in the orchestrator's home."""
        store = ("--store", bucket) if bucket else ()
        # With a charter, an orchestrator refuses the store of any other community.
        self._install(
            "orchestrator", "--listen", f"0.0.0.0:{ORCHESTRATOR_PORT}", "--charter", str(charter_file()), *store
        )
        if bucket:  # The services that follow would inherit the bucket's credentials.
            for name in [name for name in os.environ if name.upper().startswith("AWS_")]:
                del os.environ[name]

    def _install_https_gateway(self, domain: str, acme_directory: str) -> None:
        authority = ("--acme-directory", acme_directory) if acme_directory else ()
        self._install("gateway", "--network", ORCHESTRATOR, "--domain", domain, "--accept-terms", *authority)

    def _install(self, service: str, *options: str) -> None:
        if not self._resume(service, *options):
            self._run(*self._installing(service, *options))
            self._finish(service, *options)

    def _installing(self, *words: str) -> tuple[str, ...]:
        return ("service", "install", "--system", *words) if self._system else ("service", "install", *words)

    def _resume(self, name: str, *options: str) -> bool:
        """Whether an earlier run has installed this service with these options. If it has stopped since, it is started."""
        service = next((service for service in installed() if service.name == name), None)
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
        gc.freeze()  # Between steps, little but modules is alive, which later collections need not examine again.
        allocator.return_freed_memory()  # The previous step may have parsed a large tokenizer.
        command = self._root.command.commands[name]
        with command.make_context(name, list(arguments), parent=self._root) as context:
            command.invoke(context)


def running_services() -> set[str]:
    return {service.name for service in installed() if MANAGERS[service.manager].pid(service)}


def await_orchestrator() -> None:
    """Waits until the orchestrator has read its store. Raises :class:`Unavailable` if it does not."""
    deadline = time.monotonic() + START_MOST_S
    with open_client(ORCHESTRATOR) as net:
        while time.monotonic() < deadline:
            try:
                net.releases()
                return
            except Unavailable:
                if "orchestrator" not in running_services():  # It has ended, as after a takeover by another server.
                    break
            threading.Event().wait(START_CHECK_S)
    raise Unavailable("the orchestrator does not answer: `dcnr service logs orchestrator` says why")


def _announce(*words: str) -> None:
    warn(f"\n$ dcnr {' '.join(map(quote, words))}")
