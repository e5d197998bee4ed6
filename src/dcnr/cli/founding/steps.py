"""The steps with which ``dcnr init`` founds a community."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from typing import Any

import typer

from dcnr.base.platform import allocator, files
from dcnr.base.platform.shell import quote
from dcnr.cli.charter_drafts import read_files
from dcnr.cli.connection import open_client
from dcnr.cli.founding import bucket, second_server
from dcnr.cli.founding.place import Place
from dcnr.cli.founding.questions import NONE
from dcnr.cli.founding.record import ORCHESTRATOR_PORT, Record, charter_file
from dcnr.cli.founding.runner import StepRunner, await_orchestrator
from dcnr.cli.governor_key import BACK_UP
from dcnr.cli.invite_copy import CONTENTS
from dcnr.cli.options import ORCHESTRATOR
from dcnr.cli.show.invitations import print_qr_code
from dcnr.cli.show.output import EXIT_FAILURE, say, warn
from dcnr.cli.trust import DAYS_MOST, Operator
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.invite import invite_id, parse_invite
from dcnr.community.trust.expiry import VALID_DAYS
from dcnr.compute.formats.sources import local_gguf, means_gguf
from dcnr.errors import DCNRError
from dcnr.gateway.web_server import plain_url, reachable_url
from dcnr.orchestrator.process import governor_key

_ADVICE = f"""
The model answers while a machine that runs it is plugged in, with its lid open.
Machines can only join if all firewalls allow TCP port {ORCHESTRATOR_PORT} of this one.
A member's page has Menu › Lend a computer. Other volunteers are guests, and read nothing of yours.
Your own link has the page "Organize": let in those who have joined by the link for members there.
`dcnr status` shows what needs attention."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan(Place):
    """The checked answers of a founder."""

    name: str
    founder: str
    documents: str
    model: str
    http_port: int
    """The port of the pages without a domain."""
    compute: bool
    """Whether the founder's PNode runs on this machine."""
    pnode_options: tuple[str, ...]
    store: str = ""
    """The URL of the bucket; '' = the store is on this machine."""
    second_server: str = ""
    """With a bucket, the second server's domain name, or its name or address in the local network."""


class Founding(StepRunner):
    """Runs the steps of a plan that ``record`` lacks. ``root``: the parser context of ``dcnr``. A failure raises ``typer.Exit``."""

    def __init__(self, plan: Plan, record: Record, root: Any) -> None:
        super().__init__(record, root, system=plan.system)
        self._plan = plan
        self._own_join_key = ""
        """The join key of the founder's machine, if this run has made its invite."""
        self._http = f"0.0.0.0:{plan.http_port}"
        self._url = f"https://{plan.domain}" if plan.domain else reachable_url("https", self._http)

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
        if plan.domain and not plan.compute:
            say("\nYour own machine's command also copies your key, without which nobody can govern.")
            say(f"Back it up there. Then this server deletes its copy:\n  {BACK_UP}")
        else:
            say(f"\nBack up your key now, off this machine. Nobody can govern without it:\n  {BACK_UP}")
        say("From time to time, back up the community too, on a machine that has this key:\n  dcnr backup FILE")

    # --- steps ----------------------------------------------------------------------------------------------

    def _start_community(self) -> None:
        plan, charter = self._plan, str(charter_file())
        if "charter" not in self._record.done:
            charter_file().unlink(missing_ok=True)
            keys = bucket.orchestrator_keys(plan.store) if plan.store else ()
            named = [word for key in keys for word in ("--orchestrator", key)]
            self._run_quietly("charter", "new", "--name", plan.name, *named, "--output", charter)
            files.make_private(charter_file())
            self._finish("charter")
        self._install_orchestrator(plan.store)
        if plan.domain:
            self._install_https_gateway(plan.domain, plan.acme_directory)
        else:
            public = ("--public-url", self._url) if plan.store else ()
            self._install("gateway", "--network", ORCHESTRATOR, "--listen", self._http, *public)
        await_orchestrator()
        if plan.store:
            self._announce_servers()

    def _announce_servers(self) -> None:
        """Lets invites, links and pages name both servers before the second one runs."""
        urls = self._url, second_server.url_of(self._plan.second_server, lan=not self._plan.domain)
        keys = read_files([charter_file()]).charters.current.orchestrators
        with open_client(ORCHESTRATOR) as net:
            for key, url in zip(keys, urls, strict=True):
                net.announce_server(peer_of(bytes.fromhex(key)), url)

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
        invite = self._invite()
        members = self._result("people", "link", "--url", self._url)
        own_invite = "" if plan.compute else self._own_invite("--copy")
        if own_invite and plan.domain:
            governor_key.offer(invite=invite_id(parse_invite(own_invite).join_key))
        # The founder's key is shown only once, so no failure after it ends the founding.
        founder = {} if has_link else self._result("people", "add", plan.founder, "--url", self._url)
        own_link = founder.get("link", "")
        self._appoint_founder()
        if founder:
            self._give_own_machine(founder["key"])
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
        say(
            f"\nThe link for members ({members['uses']} people, {members['days']:g} days). You let in those who join by it:"
        )
        say(f"  {members['link']}")
        for link in members["other_links"]:
            say(f"The same at the second server, for those who come while this one is off:\n  {link}")
        if not plan.domain:
            say(f"Browsers warn of these links at first. Send this along, which has pictures:  {plain_url(self._url)}")
        if plan.store:
            say("\nOn the second server, set the same AWS_ variables, and type:")
            say(f"  {second_server.command(plan.store, plan.second_server, not plan.domain, plan.acme_directory)}")
        say(f"\nVolunteers ({invite['uses']} machines, {invite['days']:g} days) install DCNR and type:")
        say(f"  dcnr service install join '{invite['invite']}'")
        if own_invite:
            say("\nTo run the model, type this on your own machine only, which becomes trusted:")
            say(f"  dcnr service install join '{own_invite}' {' '.join(plan.pnode_options)}")
            say(f"That machine also keeps a copy of the community. It holds {CONTENTS}.")
        else:
            place = "in the bucket" if plan.store else "on this machine"
            say(f"\nEverything is {place} only. To keep a copy on another machine:  dcnr invite --copy")

    def _appoint_founder(self) -> None:
        founder = self._plan.founder
        try:
            self._result("people", "organizer", founder)
        except (DCNRError, typer.Exit) as error:
            warn(f"warning: you are no organizer yet ({error}). To retry:  dcnr people organizer {quote(founder)}")

    def _give_own_machine(self, personal_key: str) -> None:
        """Makes the founder's machine hers, whether it has joined already or not. It is the only trusted one so far."""
        try:
            with open_client(ORCHESTRATOR) as net:
                if self._own_join_key:
                    net.lend_machine(personal_key, self._own_join_key)
                for machine in (info.machine for info in net.machines() if info.trusted and not info.owner):
                    net.propose_machine(machine, self._plan.founder)
                    net.decide_machine(personal_key, machine)
        except DCNRError as error:
            warn(f"warning: your machine is not yours yet ({error}). Propose it to yourself under Organize › Health")

    def _own_invite(self, *options: str) -> str:
        """Makes the invite of the founder's machine. Its trust does not expire, because without a trusted PNode nobody answers."""
        created = self._invite("--trusted", *options, "--uses", "1", "--days", str(VALID_DAYS))
        with open_client(ORCHESTRATOR) as net:
            Operator(net).certify(created["id"], DAYS_MOST)
        self._own_join_key = parse_invite(created["invite"]).join_key
        return str(created["invite"])

    def _invite(self, *options: str) -> Any:
        names = filter(None, (self._plan.domain, self._plan.second_server))
        addresses = ",".join(f"{name}:{ORCHESTRATOR_PORT}" for name in names)
        address = ("--address", addresses) if self._plan.domain else ()
        return self._result("invite", *options, *address)
