"""``dcnr charter``: write, sign and publish the rules of a community.

A charter file has all versions. The newest one may still need signatures: governors send the file to each other until it has them.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.durable import replace_durably
from dcnr.base.privacy import Audience
from dcnr.cli import takeover_files
from dcnr.cli.connection import open_client
from dcnr.cli.flags import headings
from dcnr.cli.identity import open_identity
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.charter import charter_values, print_changes, print_charter, say_next
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import print_json, say, warn
from dcnr.cli.show.standbys import FOUNDER_ADVICE
from dcnr.errors import DCNRError, Refused, Unavailable, UsageError
from dcnr.ids import is_sha256
from dcnr.runtime.home.addresses import parse_names
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.runtime.home.charter_files import Draft

app = typer.Typer(help="Show and change who governs a community and what may run.", no_args_is_help=True)


Keys = list[str] | None
FilesArgument = Annotated[
    list[Path], typer.Argument(metavar="FILE...", help="A charter file, or several copies of it.")
]
OutputOption = Annotated[
    Path | None, typer.Option("--output", metavar="FILE", help="The file to write. It must not exist.")
]
ExpiresOption = Annotated[
    str | None,
    typer.Option(
        metavar="DATE",
        help="Day (UTC) from which orchestrators start no new session under this charter, as 2030-12-31, or never.",
    ),
]
LimitOption = Annotated[
    list[str] | None,
    typer.Option(
        "--limit",
        metavar="NAME=NUMBER",
        help="An upper limit: parameters (of a model), sessions (unfinished), releases, validation (loss of a promoted checkpoint, in "
        "thousandths), or unvetted (percentage of a session on PNodes that have not passed enough audits). NAME=none removes a limit.",
    ),
]
ApprovalsOption = Annotated[
    int | None,
    typer.Option(min=0, max=100, help="How many other people must approve a submitted example. At first: 1."),
]
VoteOption = Annotated[
    bool | None,
    typer.Option("--vote/--no-vote", help="Whether a release must win a vote to become the current one. At first: no."),
]


# --- commands ------------------------------------------------------------------------------------------------


@app.command("new")
@headings(
    {
        "Community": "name open expires test approvals vote",
        "Roles": "governor threshold orchestrator producer operator",
        "What may run": "only_model only_dataset limit",
    }
)
def new(
    name: Annotated[str, typer.Option(help="Name of the community.")],
    governor: Annotated[Keys, typer.Option(metavar="KEY", help="Another governor. You are one yourself.")] = None,
    threshold: Annotated[
        int | None, typer.Option(min=1, help="How many governors must sign a new version. Default: more than half.")
    ] = None,
    orchestrator: Annotated[
        Keys,
        typer.Option(metavar="KEY", help="An orchestrator. Default: that of the default home folder on this machine."),
    ] = None,
    producer: Annotated[
        Keys, typer.Option(metavar="KEY", help="Somebody else who may create models, add data and train.")
    ] = None,
    operator: Annotated[
        Keys, typer.Option(metavar="KEY", help="A trusted operator of PNodes. You are one yourself.")
    ] = None,
    only_model: Annotated[
        Keys,
        typer.Option(metavar="ID", help="Allow only this model to run. Default: all that producers create."),
    ] = None,
    only_dataset: Annotated[
        Keys, typer.Option(metavar="ID", help="Allow only this dataset. Default: all that producers add.")
    ] = None,
    open: Annotated[bool, typer.Option("--open", help="Let everybody join, without an invite.")] = False,
    limit: LimitOption = None,
    expires: ExpiresOption = None,
    test: Annotated[
        bool, typer.Option("--test", help="Found a test network, where PNodes may give wrong results on purpose.")
    ] = False,
    approvals: ApprovalsOption = None,
    vote: VoteOption = None,
    output: OutputOption = None,
) -> None:
    """Write and sign the first charter of a new community. Options for keys and ids can be repeated.

    `dcnr orchestrator` founds a community without this command, too: then you are its only governor.
    """
    from dcnr.cli.charter_drafts import signed_draft
    from dcnr.community.trust.amendments import founding_charter, updated_limits
    from dcnr.community.trust.charter import APPROVALS, Charter

    signer = open_identity()
    here = state_folder() / "orchestrator"
    wanted = Charter(
        name=name,
        keys=_ids(governor, "--governor"),
        orchestrators=_ids(orchestrator, "--orchestrator") or (open_identity(here / "key").key.hex(),),
        producers=_ids(producer, "--producer"),
        operators=_ids(operator, "--operator"),
        networks=_ids(only_model, "--only-model") or None,
        datasets=_ids(only_dataset, "--only-dataset") or None,
        open=open,
        limits=updated_limits({}, _limits(limit)),
        expires=_expiry(expires),
        test=test,
        approvals=APPROVALS if approvals is None else approvals,
        vote=bool(vote),
    )
    draft = signed_draft(founding_charter(wanted, signer.key.hex(), threshold), (), signer)
    path = write_new(output or Path("charter.json"), draft)
    print_charter(draft)
    say_next(draft, path)
    warn(FOUNDER_ADVICE)


@app.command("propose")
@headings(
    {
        "Roles": "add_governor remove_governor threshold add_orchestrator remove_orchestrator add_producer remove_producer "
        "add_operator remove_operator add_standby remove_standby standby_hours",
        "What may run": "add_model remove_model any_model add_dataset remove_dataset any_dataset limit",
        "Community": "name open closed expires end_test approvals vote questions trusted_documents instructions",
    }
)
def propose(
    file: Annotated[
        Path | None, typer.Argument(help="The charter file to change. Default: the charter of the running network.")
    ] = None,
    add_governor: Annotated[Keys, typer.Option(metavar="KEY", help="Add somebody who signs new versions.")] = None,
    remove_governor: Annotated[Keys, typer.Option(metavar="KEY", help="Remove a governor.")] = None,
    threshold: Annotated[int | None, typer.Option(min=1, help="How many governors must sign a new version.")] = None,
    add_orchestrator: Annotated[Keys, typer.Option(metavar="KEY", help="Add an orchestrator.")] = None,
    remove_orchestrator: Annotated[Keys, typer.Option(metavar="KEY", help="Remove an orchestrator.")] = None,
    add_producer: Annotated[
        Keys, typer.Option(metavar="KEY", help="Add somebody who may create models, add data and train.")
    ] = None,
    remove_producer: Annotated[Keys, typer.Option(metavar="KEY", help="Remove a producer.")] = None,
    add_operator: Annotated[Keys, typer.Option(metavar="KEY", help="Add somebody whose PNodes are trusted.")] = None,
    remove_operator: Annotated[Keys, typer.Option(metavar="KEY", help="Remove an operator.")] = None,
    add_standby: Annotated[
        Keys, typer.Option(metavar="KEY", help="Add a standby, which sees everything that the store has.")
    ] = None,
    remove_standby: Annotated[
        Keys, typer.Option(metavar="KEY", help="Remove a standby: its key, or its id in `dcnr status`.")
    ] = None,
    standby_hours: Annotated[
        int | None, typer.Option(min=1, help="How long a standby serves after its last complete copy. At first: 72.")
    ] = None,
    add_model: Annotated[
        Keys,
        typer.Option(metavar="ID", help="Allow a model. The first one excludes all others."),
    ] = None,
    remove_model: Annotated[Keys, typer.Option(metavar="ID", help="Remove a model.")] = None,
    any_model: Annotated[bool, typer.Option("--any-model", help="Allow all models that producers create.")] = False,
    add_dataset: Annotated[
        Keys, typer.Option(metavar="ID", help="Allow a dataset. The first one excludes all others.")
    ] = None,
    remove_dataset: Annotated[Keys, typer.Option(metavar="ID", help="Remove a dataset.")] = None,
    any_dataset: Annotated[bool, typer.Option("--any-dataset", help="Allow all datasets that producers add.")] = False,
    open: Annotated[bool, typer.Option("--open", help="Let everybody join, without an invite.")] = False,
    closed: Annotated[bool, typer.Option("--closed", help="Let only those join who have an invite.")] = False,
    name: Annotated[str | None, typer.Option(help="Name of the community.")] = None,
    limit: LimitOption = None,
    expires: ExpiresOption = None,
    end_test: Annotated[
        bool,
        typer.Option(
            "--end-test",
            help="This is no test network any more: PNodes that misbehave on purpose end. It cannot be undone.",
        ),
    ] = False,
    approvals: ApprovalsOption = None,
    vote: VoteOption = None,
    questions: Annotated[
        Audience | None,
        typer.Option(help="In an open community: the machines that may read people's questions. At first: trusted."),
    ] = None,
    trusted_documents: Annotated[
        bool | None, typer.Option(help="Whether passages of documents are only sent to trusted PNodes. At first: no.")
    ] = None,
    instructions: Annotated[
        str | None,
        typer.Option(metavar="TEXT", help='Instructions for the model, of up to 1,000 characters. "" removes them.'),
    ] = None,
    output: OutputOption = None,
    network: NetworkOption = None,
) -> None:
    """Write and sign the next version of the charter. Options for keys and ids can be repeated.

    Without FILE, the running network adopts the new version at once if your signature is enough. Otherwise, and with --output, it is
    written to a file, which the other governors sign.

    If two versions compete, the new one ends this fork: it continues the one that the file or the network follows.
    """
    from dcnr.cli.charter_drafts import amended, standby_key
    from dcnr.community.trust.amendments import LISTS, Amendment

    draft = _read([file]) if file is not None else _running(network)
    old = draft.newest.charter
    edits = {
        "keys": (add_governor, remove_governor),
        "orchestrators": (add_orchestrator, remove_orchestrator),
        "producers": (add_producer, remove_producer),
        "operators": (add_operator, remove_operator),
        "standbys": (add_standby, [standby_key(old, name) for name in remove_standby or ()]),
        "networks": (add_model, remove_model),
        "datasets": (add_dataset, remove_dataset),
    }
    if open and closed:
        raise UsageError("--open and --closed exclude each other")
    given = {
        "threshold": threshold,
        "name": name,
        "test": False if end_test else None,
        "approvals": approvals,
        "vote": vote,
        "questions": questions or (Audience.TRUSTED if closed else None),
        "trusted_documents": trusted_documents,
        "instructions": instructions and "\n".join(instructions.strip().splitlines()),
        "standby_hours": standby_hours,
    }
    values: dict[str, Any] = {field: value for field, value in given.items() if value is not None}
    if open or closed:
        values["open"] = open
    if any_model:
        values["networks"] = None
    if any_dataset:
        values["datasets"] = None
    if expires is not None:
        values["expires"] = _expiry(expires)
    amendment = Amendment(
        added={field: _ids(add, f"--add-{LISTS[field]}") for field, (add, _) in edits.items()},
        removed={field: _ids(remove, f"--remove-{LISTS[field]}") for field, (_, remove) in edits.items()},
        limits=_limits(limit),
        values=values,
    )
    new = amended(draft, amendment, open_identity())
    if new is None:
        raise UsageError("nothing changes: say what, for example --add-producer KEY (`dcnr charter propose --help`)")
    print_changes(new)
    if file is None and output is None and new.proposal is None:
        _publish(new, network)
        return
    path = write_new(output or Path(f"charter-{new.newest.charter.version}.json"), new)
    say_next(new, path)


@app.command("sign")
def sign(file: Annotated[Path, typer.Argument(help="The charter file that somebody has sent you.")]) -> None:
    """Sign the newest version in a charter file, and show its changes.

    A takeover that has missed versions which this machine knows is written anew, so that it follows them.
    """
    from dcnr.cli.charter_drafts import countersigned
    from dcnr.runtime.home.charter_files import to_file

    draft, signer = _read([file]), open_identity()
    if (newer := takeover_files.rebased(draft, signer)) is not None:
        warn("The takeover had missed versions of the charter. It follows them now, and needs all signatures anew.")
        takeover_files.save(file, draft := newer)
    print_changes(draft)
    if signer.key.hex() in draft.newest.signers:
        say(f"Your signature is in {file}." if newer else "You have signed it already.")
    elif draft.proposal is None:
        say("Your signature is not needed.")
    else:
        draft = countersigned(draft, signer)
        if draft.newest.charter.takeover:
            takeover_files.save(file, draft)
        else:
            replace_durably(file, to_file(draft.envelopes))
        say(f"Your signature is in {file}.")
    say_next(draft, file)


@app.command("verify")
def verify(files: FilesArgument) -> None:
    """Check every signature in a charter file. Of several copies with different signatures, check them together."""
    draft = _read(files)
    for version in (*draft.charters.versions, *((draft.proposal,) if draft.proposal else ())):
        say(f"{version}, signed by")
        for key in sorted(version.signers) or ["nobody"]:
            say(f"  {key}")
    if draft.proposal is not None:
        raise Unavailable(f"{draft.proposal} needs {draft.proposal.lacks}")
    if draft.charters.frozen:
        raise Refused(draft.charters.frozen)
    say(f"valid: {draft.newest} applies to community {draft.charters.community}")


@app.command("show")
def show(
    file: Annotated[
        Path | None, typer.Argument(help="A charter file. Default: the charter of the running network.")
    ] = None,
    output: Annotated[
        Path | None, typer.Option("--output", metavar="FILE", help="Also write the charter to this new file.")
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show who governs a community, and what may run."""
    draft = _read([file]) if file is not None else _running(network)
    if json:
        newest = draft.newest
        missing = [{"count": one.count, "keys": one.keys} for one in newest.missing]
        print_json(
            {
                "community": draft.charters.community,
                "id": newest.id,
                "test": newest.charter.test,
                **charter_values(newest.charter),
                "signers": sorted(newest.signers),
                "missing": missing,
            }
        )
    else:
        print_charter(draft)
    if draft.charters.frozen:
        warn(draft.charters.frozen)
    if draft.proposal is not None:
        warn(f"It needs {draft.proposal.lacks}.")
    if output is not None:
        write_new(output, draft)


@app.command("publish")
def publish(files: FilesArgument, network: NetworkOption = None) -> None:
    """Make the network adopt the newest version in a charter file. Signatures in several copies are combined."""
    draft = _read(files)
    if draft.proposal is not None:
        raise Refused(f"{draft.proposal} needs {draft.proposal.lacks}: they add them with `dcnr charter sign FILE`")
    print_changes(draft)
    _publish(draft, network)


# --- files and the network -------------------------------------------------------------------------------------


def _read(files: Sequence[Path]) -> Draft:
    from dcnr.cli.charter_drafts import read_files

    return read_files(files)


def _running(network: str | None) -> Draft:
    from dcnr.runtime.home.charter_files import read_draft

    with open_client(network) as net:
        return read_draft(net.charters())


def _publish(draft: Draft, network: str | None) -> None:
    with open_client(network) as net:
        version = net.publish_charter(draft.charters.envelopes)
        say(f"Version {version} of the charter applies.")
        tell_mirrored(net, "community")
    # A new connection leaves the version on this machine, where a later takeover must know it.
    with suppress(DCNRError), open_client(network) as net:
        net.charters()


def write_new(path: Path, draft: Draft) -> Path:
    from dcnr.runtime.home.charter_files import to_file

    try:
        with path.open("xb") as file:
            file.write(to_file(draft.envelopes))
    except FileExistsError as error:
        raise UsageError(f"{path} exists: choose another file with --output FILE") from error
    warn(f"wrote {path}")
    return path


# --- options ---------------------------------------------------------------------------------------------------


def _ids(given: Keys, option: str) -> tuple[str, ...]:
    """Parses the keys or ids of a repeatable, comma-separated option. Raises :class:`UsageError`."""
    ids = [item for text in given or () for item in parse_names(text.lower())]
    for item in ids:
        if not is_sha256(item):
            where = "`dcnr model list --json` and `dcnr data list --json` print ids"
            if option.endswith(("governor", "producer", "operator")):
                where = "`dcnr identity show` prints the key of the person who types it"
            elif option.endswith("standby"):
                where = "`dcnr standby` prints its key while it waits for the charter"
            elif option.endswith("orchestrator"):
                where = "`dcnr identity show --home FOLDER` prints that of an orchestrator"
            raise UsageError(f"{option}: expected 64 hexadecimal characters, found {item!r}: {where}")
    return tuple(dict.fromkeys(ids))


def _limits(given: list[str] | None) -> dict[str, int | None]:
    """Parses the values of ``--limit``; ``None`` removes a limit. Raises :class:`UsageError`."""
    from dcnr.community.trust.charter import LIMITS

    limits: dict[str, int | None] = {}
    for text in (part for one in given or () for part in one.split(",")):
        name, _, number = text.partition("=")
        if name not in LIMITS or not (number == "none" or (number.isascii() and number.isdecimal())):
            raise UsageError(f"--limit takes {' or '.join(f'{known}=NUMBER' for known in LIMITS)}, found {text!r}")
        if name == "unvetted" and number != "none" and int(number) > 100:
            raise UsageError(f"--limit unvetted takes a percentage from 0 to 100, found {number}")
        limit = None if number == "none" else int(number)
        if limits.setdefault(name, limit) != limit:
            raise UsageError(f"--limit: found two values for {name}, expected one")
    return limits


def _expiry(text: str | None) -> int | None:
    if text is None or text == "never":
        return None
    try:
        day = datetime.datetime.strptime(text, "%Y-%m-%d").replace(tzinfo=datetime.UTC)
    except ValueError as error:
        raise UsageError(f"--expires takes a day as 2030-12-31, or never, found {text!r}") from error
    return max(0, int(day.timestamp()))
