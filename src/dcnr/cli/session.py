"""``dcnr session``: list, compare, control, validate and verify training runs."""

from __future__ import annotations

import json as json_module
import shutil
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli import session_export
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, LogDirOption, NetworkOption, SessionArgument
from dcnr.cli.show.curves import MARKS, draw
from dcnr.cli.show.guests import owners_of, with_owner
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import (
    EXIT_FAILURE,
    EXIT_INTERRUPTED,
    Verbose,
    moment,
    print_fields,
    print_json,
    print_result,
    print_table,
    printable,
    say,
    warn,
)
from dcnr.cli.show.session import audit_facts, audits_in_words, in_words, session_facts
from dcnr.errors import DCNRError, UsageError
from dcnr.model.recipe.recipe import NOT_REPEATABLE

if TYPE_CHECKING:
    from dcnr.client.blocking import Run
    from dcnr.protocol.session.record import InitialCheckpoint

app = typer.Typer(help="List, follow, stop, resume and verify training runs.", no_args_is_help=True)

DETAILS = ("committed step", "epoch", "owner", "owner addresses", "log entries")
"""Fields of ``dcnr session show`` that are printed only with ``--verbose``."""


@app.command("list")
def list_sessions(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List all sessions, newest last. An unnamed one shows its model's name. --verbose adds columns."""
    from dcnr.community.membership.names import Names
    from dcnr.protocol.session.events import REQUESTED

    with open_client(network) as net:
        every = [session_facts(info) for info in net.sessions()]
        with_reason = [facts for facts in every if facts["reason"] not in ("", REQUESTED)]
        names = Names(net.nodes() if with_reason and not json else (), ids=Verbose.on)
    if json:
        print_json(*every)
        return
    print_table(
        ("session", "name", "state", "step", "loss", "model", "lr", "validation", "commit"),
        (
            (
                facts["session"],
                facts["name"] or f"({facts['model_name']})",  # Parentheses: it is no session name.
                facts["state"],
                f"{facts['step']}/{facts['steps']}",
                _shown_loss(facts["loss"]),
                facts["model_name"],
                f"{facts['learning_rate']:g}",
                _shown_loss(facts["validation"] and facts["validation"]["loss"]),
                facts["committed_step"],
            )
            for facts in every
        ),
        brief=5,
    )
    for facts in with_reason:
        say(f"session {facts['session'][:12]}, {facts['state']}: {names.in_text(printable(facts['reason']))}")


def _shown_loss(loss: float | None) -> str:
    """Formats a loss. It is ``None`` if no step was computed, or if the session's owner does not respond."""
    return "-" if loss is None else f"{loss:.4f}"


@app.command("show")
def show(session: SessionArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Show the state, recipe and placement of a session."""
    from dcnr.client.description import describe
    from dcnr.community.membership.names import Names
    from dcnr.protocol.session.events import Evaluated, parse
    from dcnr.protocol.session.log import Entry, trained
    from dcnr.protocol.session.record import Record
    from dcnr.protocol.session.release import shown_source

    with open_client(network) as net:
        run = net.session(session)
        info, files = run.info(), run.files()
        nodes = () if json else net.nodes()
        owners = owners_of(net, nodes)
    names = Names(nodes, ids=Verbose.on)

    def machine(peer: str) -> str:
        return with_owner(names.of(peer[:12]), owners.get(peer, ""))

    record = Record.from_bytes(files.record)
    recorded, init = record.recipe, json_module.loads(files.record)["init"]
    recipe = trained(recorded, map(Entry.from_bytes, files.entries)).to_json()
    definition = json_module.loads(files.definition)
    optimizers = {n["id"]: n["config"]["optimizer"] for n in definition["nodes"] if "optimizer" in n["config"]}
    placement = {location.vnode: location.peer for location in info.placement}
    twins = {twin.peer: twin.twin for twin in info.twins}
    commits = [commit.step for commit in files.commits]
    if json:
        print_json(
            {
                **session_facts(info),
                "audits": audit_facts(info),
                "faults": [asdict(fault) for fault in info.faults],
                "distrusted": list(info.distrusted),
                "recipe": recipe,
                "base_precision": recorded.base_precision or None,
                "init_from": None if init is None else {"session": init[0], "step": init[1], "manifest": init[2]},
                "optimizers": optimizers,
                "placement": placement,
                "twins": twins,
                "commits": commits,
                "log_entries": len(files.entries),
            }
        )
        return
    facts = {
        name.removesuffix("_unix_s").replace("_", " ").replace("network", "model"): value
        for name, value in session_facts(info).items()
        if name != "network_name"
    }
    facts |= {"reason": names.in_text(info.reason), "created": moment(info.created_unix_s), "checkpoints": commits}
    facts["log entries"] = len(files.entries)
    facts["exactness"] = NOT_REPEATABLE if recorded.mixed else ""
    if info.validation:
        facts["validation"] = (describe(parse(Evaluated.kind, info.validation)) or "").removeprefix("validation ")
    facts |= audits_in_words(audit_facts(info), nodes)
    print_fields(
        {
            name: in_words(value)
            for name, value in facts.items()
            if value not in ("", None) and (Verbose.on or name not in DETAILS)
        }
    )
    if info.faults or info.distrusted:
        say("PNodes that have failed; the session continued without them")
    for fault in info.faults:
        say(printable(f"  {machine(fault.peer)}: {names.in_text(fault.reason)}"))
    for peer in sorted(set(info.distrusted) - {fault.peer for fault in info.faults}):
        say(printable(f"  {machine(peer)}: distrusted, because a trusted PNode got another result"))
    if source := record.init:
        say(f"started with the weights of {shown_source(source, info.init_release)}")
    say("recipe")
    if "extensions" in recipe:
        recipe["extensions"] = added_rates(recipe["extensions"])
    if "lora" in recipe:
        recipe |= {"lora": str(recorded.lora), "base_precision": recorded.base_precision}
    print_fields({f"  {name.replace('_', ' ')}": in_words(value) for name, value in recipe.items()})
    if optimizers:
        say("VNodes with their own optimizer")
        print_fields({f"  {node}": kind for node, kind in optimizers.items()})
    say("placement")
    for peer in sorted(set(placement.values())):
        twin = f" and {machine(twins[peer])}" if peer in twins else ""
        hosted = [vnode for vnode, host in placement.items() if host == peer]
        whole = len(hosted) == len(placement) > 100  # The names of a pretrained model's VNodes would fill the screen.
        say(f"  {machine(peer)}{twin}: {f'all {len(hosted)} VNodes' if whole else ' '.join(hosted)}")


@app.command("follow")
def follow(
    session: SessionArgument, log_dir: LogDirOption = None, network: NetworkOption = None, json: JsonOption = False
) -> None:
    """Follow a session from its first step. With --log-dir: from the end of the log there. Ctrl-C leaves it running."""
    from dcnr.cli.show.display import follow_or_detach
    from dcnr.cli.show.evaluation import show_learned

    if log_dir is not None:
        from dcnr.cli.show.log_dir import prepare

        prepare(log_dir)
    with open_client(network) as net:
        run = net.session(session)
        info = run.info()
        if not follow_or_detach(run, info.steps, network, json, log_dir, net.nodes, info.step):
            raise typer.Exit(EXIT_INTERRUPTED)
        if not json:
            show_learned(net, run, network)


app.command("export")(session_export.export)


@app.command("stop")
def stop(session: SessionArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """End a session at once. `resume` continues from its newest checkpoint."""
    _control(session, lambda run: run.stop(), network, json)


@app.command("suspend")
def suspend(session: SessionArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Checkpoint after the next step, then end the session. `resume` continues from there."""
    _control(session, lambda run: run.suspend(), network, json)


@app.command("gc")
def gc(
    session: SessionArgument,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be deleted.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Delete what abandoned checkpoints have left in the store."""
    with open_client(network) as net:
        run = net.session(session)
        keys = run.collect_garbage(delete=not dry_run)
    if json:
        print_json({"session": run.id, "deleted": not dry_run, "keys": list(keys)})
        return
    for key in keys:
        say(key)
    done = "would be deleted" if dry_run else "deleted"
    say(f"{len(keys)} object{'s' if len(keys) != 1 else ''} {done}")


@app.command("resume")
def resume(
    session: SessionArgument,
    steps: Annotated[
        int | None,
        typer.Option(min=1, help="New total number of steps, larger than before; the optimizer's state is kept."),
    ] = None,
    lr: Annotated[
        float | None,
        typer.Option(help="Learning rate of the added steps. Default: the rate with which the schedule ends."),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Continue a session from its newest checkpoint. A finished one needs more --steps."""
    _control(session, lambda run: run.resume(steps=steps, lr=lr), network, json)


@app.command("delete")
def delete(session: SessionArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Delete a session that has ended, with all its checkpoints. Sessions that started from it are not affected."""

    def deleted(run: Run) -> str:
        run.delete()
        return "deleted"

    _control(session, deleted, network, json)


def _control(session: str, action: Callable[[Run], str], network: str | None, json: bool) -> None:
    """Applies ``action`` to a session and prints the new state that it returns."""
    with open_client(network) as net:
        run = net.session(session)
        state = action(run)
        print_result(json, {"session": run.id, "state": state}, f"session {run.id}: {state}")
        if state in ("suspended", "stopped"):
            tell_mirrored(net, "work")


@app.command("validate")
def validate(
    session: SessionArgument,
    top_k: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="K", help="Also print the top-K accuracy. Default: as in the session's evaluations."
        ),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Compute the loss on the whole validation split. Uses the newest checkpoint, and also prints the perplexity and the accuracy."""
    from dcnr.client.validation import evaluated_rows, scores

    with open_client(network) as net:
        result = net.session(session).validate(top_k or 0)
    figures = "".join(f"  {name} {value}" for name, value in scores(result).items())
    line = f"step {result.step}: validation loss {result.loss:.4f}{figures}  ({evaluated_rows(result)})"
    print_result(json, asdict(result), line)


def check_range(first: int, last: int | None) -> None:
    """Raises :class:`UsageError` if the range contains no step."""
    if last is not None and first > last:
        raise UsageError(f"--from {first} is after --to {last}")


def begun_before(base_step: int, first: int) -> str:
    """Returns why ``dcnr session verify`` recomputes from an earlier step than was requested, or '' if it does not."""
    if base_step + 1 >= first:
        return ""
    if base_step == 0:
        return f"from the initial weights on: no checkpoint before step {first} is stored"
    return f"from the checkpoint of step {base_step} on, the newest stored one before step {first}"


@app.command("verify")
def verify(
    session: SessionArgument,
    first: Annotated[
        int,
        typer.Option(
            "--from",
            envvar="DCNR_SESSION_VERIFY_FROM",
            min=0,
            metavar="S",
            help="Start from the state after this step, so S + 1 is the first that is verified; 0 = the initial weights.",
        ),
    ] = 0,
    last: Annotated[
        int | None,
        typer.Option(
            "--to",
            envvar="DCNR_SESSION_VERIFY_TO",
            min=1,
            metavar="T",
            help="Last step to verify. Default: the newest checkpoint.",
        ),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Recompute steps in one process, and compare every bit.

    Only checkpoints have hashes of states, so the range is widened to checkpoints: it starts at the newest stored one at
    or before S, or at the initial weights. The newest two checkpoints are stored. For a session with --exact mixed, the
    distances of losses and weights are reported instead.
    """
    from dcnr.cli.verification.session import collect, recompute

    check_range(first, last)
    with open_client(network) as net:
        run = net.session(session)
        recorded = collect(net, run, first, last)

        def on_step(step: int, equal: bool) -> None:
            if not json and not recorded.mixed and (not equal or step % 10 == 0):
                say(f"step {step}: loss {'equal' if equal else 'DIFFERENT'}")

        if not json:
            say(f"recomputing steps {recorded.base_step + 1} to {recorded.last_step} in one process")
            if reason := begun_before(recorded.base_step, first):
                say(reason)
        verdict = recompute(net.address, recorded, on_step)
        if verdict.equal and recorded.vouches_for:
            try:
                run.record_verification(recorded.base_step + 1, recorded.vouches_for)
                warn(f"steps {recorded.base_step + 1} to {recorded.last_step} count as checked now, also in releases")
            except DCNRError as error:
                warn(f"warning: the result is not recorded, so the steps still count as unchecked: {error}")
    if json:
        print_json(verdict.to_json())
    elif recorded.mixed:
        say("\n".join(verdict.distances()))
    else:
        say("\n".join(verdict.hashes()))
        for difference in verdict.differences:
            warn(f"  {difference}")
        say("equal" if verdict.equal else "different")
    if not verdict.equal and not recorded.mixed:
        raise typer.Exit(EXIT_FAILURE)


CHART_LINES = 16
CHART_COLUMNS_MOST = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparedSession:
    """One session's data for ``dcnr session compare``: its settings, its results so far, and the loss of each step."""

    title: str
    settings: Mapping[str, Any]
    results: Mapping[str, Any]
    losses: Mapping[int, float]


@app.command("compare")
def compare(
    sessions: Annotated[list[str], typer.Argument(metavar="ID ID...", help="Two or more sessions, by id or name.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show how sessions' settings differ, and plot their losses."""
    if not 2 <= len(sessions) <= len(MARKS):
        raise UsageError(f"expected from 2 to {len(MARKS)} sessions, found {len(sessions)}")
    with open_client(network) as net:
        runs = [_read(net.session(session)) for session in sessions]
    names = dict.fromkeys(name for run in runs for name in run.settings)
    settings = {name: [run.settings.get(name) for run in runs] for name in names}
    differ = {name: values for name, values in settings.items() if any(value != values[0] for value in values)}
    if json:
        curves = [{**run.results, "losses": [loss for _, loss in sorted(run.losses.items())]} for run in runs]
        print_json({"differ": differ, "sessions": curves})
        return
    results = {name: [run.results[name] for run in runs] for name in runs[0].results}
    print_table(
        ("", *(f"{mark}: {run.title}" for mark, run in zip(MARKS, runs, strict=False))),
        [
            ("model" if name == "network" else name, *map(_shown, values))
            for name, values in (results | differ).items()
            if any(value is not None for value in values)
        ],
    )
    if not differ:
        say("all settings are equal")
    width = min(shutil.get_terminal_size().columns, CHART_COLUMNS_MOST)
    for line in ("", "loss", *draw([run.losses for run in runs], width=width, height=CHART_LINES)):
        say(line)


def _read(run: Run) -> ComparedSession:
    from dcnr.protocol.session.log import Entry, trained
    from dcnr.protocol.session.record import Record

    info, files = run.info(), run.files()
    record = Record.from_bytes(files.record)
    recipe: dict[str, Any] = {"steps": 0}  # It is shown first.
    recipe |= asdict(trained(record.recipe, map(Entry.from_bytes, files.entries)))
    for part in ("optimizer", "schedule"):
        choices = recipe.pop(part)
        recipe |= {part: choices.pop("kind"), **choices}
    if recipe["optimizer"] != "muon" and recipe["muon_dtype"] == "bfloat16":
        recipe["muon_dtype"] = None  # The value in records of sessions without Muon, where it has no effect.
    validation = json_module.loads(info.validation or "{}")
    losses = run.history()
    return ComparedSession(
        title=info.name or info.session[:12],
        settings={
            "network": f"{info.shown_model} {record.network[:12]}",
            "dataset": record.dataset[:12],
            "init from": _init_from(record.init, info.init_release),
            **recipe,
            "extensions": added_rates(recipe["extensions"]) or None,
        },
        results={
            "session": info.session[:12],
            "state": info.state,
            "step": info.step,
            "loss": losses[max(losses)] if losses else None,
            "validation loss": validation.get("loss"),
            "accuracy": validation.get("accuracy"),
        },
        losses=losses,
    )


def _init_from(source: InitialCheckpoint | None, release_name: str) -> str | None:
    """The initial weights of a session as ``--init-from`` takes them."""
    from dcnr.protocol.session.release import release_in

    if source is None:
        return None
    return release_name or release_in(source)[:12] or f"{source.session[:12]}@{source.step}"


def added_rates(extensions: Iterable[tuple[int, float]]) -> str:
    """Formats the learning rates of the steps by which a session was extended."""
    return ", ".join(f"{rate:g} after step {step}" for step, rate in extensions)


def _shown(value: object) -> str:
    if value is None or value == ():
        return "-"
    return f"{value:.6g}" if isinstance(value, float) else str(value)
