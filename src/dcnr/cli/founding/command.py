"""``dcnr init``: founds a community with a model, documents and services, and prints the links for its people."""

from __future__ import annotations

import getpass
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform import files
from dcnr.base.platform.durable import open_file
from dcnr.cli.connection import open_client
from dcnr.cli.documents_encoder import ENCODER_FACTS
from dcnr.cli.domain import AcceptTermsOption, AcmeDirectoryOption, DomainOption
from dcnr.cli.flags import headings, spelled
from dcnr.cli.founding import questions
from dcnr.cli.founding.place import ask_place, free_http_port
from dcnr.cli.founding.questions import NONE, Interview
from dcnr.cli.founding.record import ORCHESTRATOR_PORT, RESTORED, Record, charter_file, folder
from dcnr.cli.gateway import KEYS
from dcnr.cli.gpu import restart_advice
from dcnr.cli.options import ORCHESTRATOR
from dcnr.cli.show.output import printable, say, warn
from dcnr.errors import AddressInUse, DCNRError, Refused, Unavailable, UsageError
from dcnr.runtime.home.home_lock import lock_home, user_of
from dcnr.runtime.home.ports import is_borrowed, is_free
from dcnr.runtime.process.state import joined_home, state_folder

if TYPE_CHECKING:
    from dcnr.cli.founding.restoring import Restore
    from dcnr.cli.founding.steps import Plan

_PLACE_OPTIONS = ("people", "domain", "acme_directory")
"""The options that also apply to a community that exists."""
_YES_OR_NO = {None: "", True: "yes", False: "no"}
_NEXT = """\
  dcnr status                  shows its state
  dcnr people link             prints a link for members
  dcnr people renew NAME       replaces a lost personal link
  dcnr invite                  prints an invite for machines; with --trusted, for your own
  dcnr documents add FOLDER    adds documents
  dcnr backup FILE             writes the community into one file
To give it a new domain name:  dcnr service install --system gateway --domain NAME"""


@headings(
    {
        "Community": "name founder documents",
        "Where people are": "people domain accept_terms acme_directory",
        "Two servers": "store second_server as_server",
        "From a backup": "restore key incomplete",
        "Model": "model compute gpu pnode_memory pnode_cores",
    }
)
def init(
    context: typer.Context,
    name: Annotated[str, typer.Option(help="Name of the community.")] = "",
    founder: Annotated[
        str, typer.Option(metavar="NAME", help="Your name, as members see it. Default: that of your account.")
    ] = "",
    documents: Annotated[
        str, typer.Option(metavar="FOLDER", help="The documents that the model answers from, or `none`.")
    ] = "",
    people: Annotated[
        str,
        typer.Option(metavar="lan|internet", help="Where people are. Default: `internet` with --domain, else `lan`."),
    ] = "",
    domain: DomainOption = "",
    accept_terms: AcceptTermsOption = False,
    acme_directory: AcmeDirectoryOption = "",
    model: Annotated[
        str,
        typer.Option(
            help="A model of the Hugging Face Hub or Ollama, a folder, or a GGUF file. Default: the proposed one."
        ),
    ] = "",
    compute: Annotated[
        bool | None, typer.Option(help="Whether this machine runs the model. Default: only with --people lan.")
    ] = None,
    gpu: Annotated[
        bool | None,
        typer.Option(help="Whether the machine that runs the model also serves it on its GPU. Default: no."),
    ] = None,
    pnode_memory: Annotated[
        str,
        typer.Option(
            metavar="SIZE", help="Memory of the machine that runs the model. Default: this one's, or 8GiB for another."
        ),
    ] = "",
    pnode_cores: Annotated[
        str, typer.Option(metavar="COUNT", help="Its processor cores. Default: this one's, or 4 for another.")
    ] = "",
    store: Annotated[
        str, typer.Option(metavar="s3://BUCKET/PREFIX", help="Found the community in a bucket, for two servers.")
    ] = "",
    second_server: Annotated[
        str, typer.Option(metavar="NAME", help="With --store: the second server's domain name, or its host in a LAN.")
    ] = "",
    as_server: Annotated[
        str, typer.Option(metavar="NAME", help="Found nothing, but serve the community in --store under this name.")
    ] = "",
    restore: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Found nothing, but take over the community in a file of `dcnr backup`."),
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="A governor's key, if the takeover is not signed. It is not stored."),
    ] = None,
    incomplete: Annotated[
        bool, typer.Option("--incomplete", help="Go on if weights that the backup has left out cannot be downloaded.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Ask nothing: take the defaults, and download the model and the encoder.")
    ] = False,
) -> None:
    """Found a community with a model, documents and links.

    Asks for what the options do not say, and shows each command that it runs. After an interruption, it continues where it has stopped.
    It never changes a community that exists, but installs its missing services, as for a home that was copied to this machine.
    """
    from dcnr.cli.founding.second_server import serve_here
    from dcnr.cli.founding.steps import Founding

    given = {
        "name": name,
        "founder": founder,
        "documents": documents,
        "people": people or (domain and "internet"),
        "domain": domain,
        "acme_directory": acme_directory,
        "model": model,
        "compute": _YES_OR_NO[compute],
        "gpu": _YES_OR_NO[gpu],
        "pnode_memory": pnode_memory,
        "pnode_cores": pnode_cores,
        "store": store,
        "second_server": second_server,
        "as_server": as_server,
    }
    if domain and people.lower() == "lan":
        raise UsageError("--domain is for people on the internet: leave out --people lan")
    given = {option: value for option, value in given.items() if value}
    if restore is not None:
        from dcnr.cli.founding.restoring import Restore

        _restore(Restore(file=restore, key=key, incomplete=incomplete, yes=yes), given, accept_terms)
    elif key is not None or incomplete:
        raise UsageError("--key and --incomplete apply to a backup: add --restore FILE")
    with _locked():
        record = Record.load()
        if record.done and store not in ("", record.answers.get("store", "")):
            raise Refused(f"this machine has a community with another store than {store}, and `dcnr init` moves none")
        if as_server or "as_server" in record.answers:
            if not record.done:
                _check_unused()
            record.answers |= given
            serve_here(record, context.find_root(), accept_terms)
            return
        if "charter" in record.done:
            founded = questions.parse_community_name(record.answers["name"])
            if name and questions.parse_community_name(name) != founded:
                raise Refused(
                    f"this machine has the community {founded!r}, which is never overwritten. `dcnr charter propose --name` renames it"
                )
            if record.finished or RESTORED in record.answers:
                record.answers |= {option: given[option] for option in _PLACE_OPTIONS if option in given}
                try:
                    _start_services(founded, record, context.find_root(), accept_terms)
                finally:  # A PNode that runs in a terminal keeps its service from starting.
                    if gpu is not None:
                        _advise_gpu(gpu)
                return
            warn(f"Continuing to found {founded} with the earlier answers. Options replace them.")
        else:
            _check_unused()
        record.answers |= given
        plan = _plan(Interview(answers=record.answers, yes=yes), record, accept_terms)
        if not record.done and not yes:
            if plan.documents != NONE:
                warn(f"Search by meaning also needs an encoder ({ENCODER_FACTS}).")
            _confirm(f"Found {plan.name}, and install its services?", "a founding", "founded")
        record.save()
        try:
            Founding(plan, record, context.find_root()).run()
        finally:
            if not record.finished:
                warn("\nThe founding is not complete. To continue:  dcnr init")


def _restore(restore: Restore, given: dict[str, str], accept_terms: bool) -> None:
    """Makes this machine's home from a backup, unless an earlier run has. Nothing is written to it before all is checked."""
    import asyncio

    from dcnr.base.platform.progress_bar import progress_bar
    from dcnr.cli.founding.restoring import answers_in
    from dcnr.orchestrator.process.backup import verify

    if others := [option for option in given if option not in ("name", *_PLACE_OPTIONS)]:
        raise UsageError(f"{spelled(others[0])} is for a new community: leave it out with --restore")
    record = Record.load()
    try:
        if record.answers.get(RESTORED) != str(restore.file.resolve()):
            if record.done:
                raise Refused(
                    f"this machine has a community, which is never overwritten: restore {restore.file} elsewhere"
                )
            _check_unused()
            with open_file(restore.file) as file:
                with progress_bar() as progress:
                    backup = asyncio.run(verify(file, str(restore.file), progress))
                record = Record(answers=asyncio.run(answers_in(backup, given)))
                restore.check(backup)
                ask_place(Interview(answers=record.answers, yes=restore.yes), accept_terms)
                if not restore.yes:
                    _confirm(
                        "Take over on this machine? The old server is never written again.", "a restore", "restored"
                    )
                takeover = restore.takeover(backup)
                with _locked():
                    _check_unused()
                    asyncio.run(restore.make_home(backup, takeover, record))
        restore.dispose_of_key(record)
    finally:
        if restore.key is not None and restore.key.is_file():
            warn(f"warning: {restore.key} is still on this machine. A server must not keep a governor's key")


def _start_services(name: str, record: Record, root: Any, accept_terms: bool) -> None:
    """Completes a restore, or gives a founded community the services that this machine lacks."""
    from dcnr.cli.founding import restoring, services

    if record.finished and not services.lacking(record):
        say(f"{name} is founded already, so nothing was changed.\n{_NEXT}")
    elif record.finished:
        warn(f"{name} is founded already. If its home is a copy, keep the original's services stopped for good.")
        url = services.Services(record, root, accept_terms).run()
        say(f"\n{name} runs again, with its pages at {url}.\n{_NEXT}")
    else:
        try:
            restoring.place_store()
            url = services.Services(record, root, accept_terms).run()
            restoring.print_advice(record, url, state_folder() / "gateway" / KEYS)
            record.finished = True
            record.save()
        finally:
            if not record.finished:
                warn("\nThe restore is not complete. To continue:  dcnr init")


def _advise_gpu(gpu: bool) -> None:
    if not gpu:
        say("For --no-gpu: run `dcnr service install join --no-gpu` on each machine whose PNode has --gpu.")
        return
    with suppress(DCNRError), open_client(ORCHESTRATOR) as net:
        say(printable(f"For --gpu: {restart_advice(net.nodes()) or 'a trusted PNode has that flag already'}."))


@contextmanager
def _locked() -> Iterator[None]:
    """Keeps a second ``dcnr init`` from running during the block."""
    files.make_private_folder(folder().parent)
    files.make_private_folder(folder())
    if process := user_of(folder()):
        raise Unavailable(f"`dcnr init` runs already, as process {process}")
    lock = lock_home(folder() / "lock")
    try:
        yield
    finally:
        os.close(lock)


def _check_unused() -> None:
    """Raises :class:`Refused` if a founding would replace or hide anything of this user, and :class:`AddressInUse`."""
    from dcnr.cli.service.definition import installed
    from dcnr.community.trust.store_keys import charter_key

    own, local = state_folder() / "orchestrator", state_folder() / "up"
    for home, sign in ((own, own / "store"), (own, own / "boot"), (local, local / "store" / charter_key(1))):
        if sign.exists():
            raise Refused(
                f"{home} has a network already, which is never overwritten. Go on with `dcnr {home.name}`. To start anew, stop it "
                "and move that folder elsewhere"
            )
    for service in installed():
        if service.name in ("orchestrator", "gateway"):
            raise Refused(
                f"the service {service.name} would be replaced. First run:  dcnr service uninstall {service.name}"
            )
    if not is_free(ORCHESTRATOR_PORT) and not is_borrowed(ORCHESTRATOR_PORT):
        raise AddressInUse(
            f"port {ORCHESTRATOR_PORT} is in use: stop `dcnr up`, `dcnr serve` or whatever listens there"
        )


def _plan(interview: Interview, record: Record, accept_terms: bool) -> Plan:
    """Asks the open questions, and checks all that can be checked before anything is founded."""
    from dcnr.cli.founding import bucket, second_server
    from dcnr.cli.founding.gpu_choice import choose_gpu
    from dcnr.cli.founding.model_choice import choose_model, choose_pnode
    from dcnr.cli.founding.steps import Plan

    ask, answers = interview.answer, interview.answers
    # This comes first, because an account or a DNS record may need work, after which all is asked again.
    place = ask_place(interview, accept_terms)
    domain = place.domain
    store, second = answers.get("store", ""), ""
    if store:
        if "charter" not in record.done:
            bucket.check_unused(bucket.parse_url(store))
        second = second_server.ask_for_name(interview, domain)
    elif "second_server" in answers:
        raise UsageError("--second-server needs a bucket that both servers reach: add --store s3://bucket/prefix")
    name = ask("name", "What is the community called?", questions.parse_community_name)
    founder = ask("founder", "What is your name?", questions.parse_person_name, getpass.getuser())
    documents = ask(
        "documents", "Which folder has its documents? All members can read them.", questions.parse_documents, NONE
    )
    answers["documents"] = documents
    compute = ask("compute", "Does this machine run the model?", questions.parse_yes, "no" if domain else "yes")
    if compute:
        _check_not_joined(record)
    pnode = choose_pnode(interview, compute)
    gpu = choose_gpu(interview, compute)
    if "gateway" not in record.done:
        answers["http_port"] = str(free_http_port())
    return Plan(
        name=name,
        founder=founder,
        documents=documents,
        model=answers["model"] if "model" in record.done else choose_model(interview, pnode, compute),
        **asdict(place),
        http_port=int(answers["http_port"]),
        compute=compute,
        store=store,
        second_server=second,
        pnode_options=(
            "--memory",
            f"{pnode.memory_bytes >> 20}MiB",
            "--threads",
            str(pnode.threads),
            "--no-low-priority",
            "--keep-serving",
            *(["--gpu"] if gpu else []),
        ),
    )


def _check_not_joined(record: Record) -> None:
    """Raises :class:`Refused` if this machine's PNode belongs to another community than the one that is being founded."""
    from dcnr.cli.charter_drafts import read_files
    from dcnr.runtime.home.home import community_of

    own = read_files([charter_file()]).charters.community if "charter" in record.done else ""
    joined = community_of(joined_home())
    if joined is not None and joined.community != own:
        raise Refused("this machine's PNode belongs to another community: run `dcnr leave` first, or add --no-compute")


def _confirm(question: str, action: str, done: str) -> None:
    if not sys.stdin.isatty():
        raise UsageError(f"{action} needs --yes where nobody can be asked")
    _, agreed = questions.prompt(f"\n{question}", questions.parse_yes, "yes")
    if not agreed:
        raise Refused(f"nothing was {done}")
