"""``dcnr store``: check, repair and clean a store, and compare two."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.cleanup import clean
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.set_aside import accept
from dcnr.cli.show.output import EXIT_FAILURE, print_json, printable, say, warn
from dcnr.cli.standby import take_over
from dcnr.errors import DCNRError, StoreError, Unreachable, UsageError
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.runtime.driver.ports import Store
    from dcnr.runtime.store.mirror.checking import Finding

app = typer.Typer(
    help="Check, repair, clean, compare or take over a store. A store holds checkpoints, logs and datasets.",
    no_args_is_help=True,
    rich_markup_mode=None,
)

app.command("take-over")(take_over)
app.command("accept")(accept)
app.command("clean")(clean)

_QUIET_S = 10.0
"""``dcnr store check --repair`` stops waiting for PNodes to upload missing VNode states after this long without one."""


@app.command("check")
def check(
    store: Annotated[
        str | None,
        typer.Option(metavar="URL", help="A store or a mirror. Default: the store of the network on this machine."),
    ] = None,
    repair: Annotated[
        bool, typer.Option("--repair", help="Restore bad objects from the mirror, or from PNodes that still have them.")
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Read a whole store, and list its missing and damaged objects. The store may be in use. Exits with 1 if any are left."""
    import asyncio

    url = store or _default_store(network)
    findings, left = asyncio.run(_check(url, repair, network))
    if json:
        listed = [{**asdict(finding), "repaired": finding.key not in left} for finding in findings]
        print_json({"store": url, "problems": listed})
    else:
        for finding in findings:
            after = "repaired" if finding.key not in left else "it has a copy" if finding.has_copy else ""
            part_of = f" (of {finding.part_of})" if finding.part_of else ""
            say(printable(f"{finding.key}{part_of} is {finding.problem}" + (f": {after}" if after else "")))
        counts = f"{len(findings)} problem{'s' if len(findings) != 1 else ''}, {len(findings) - len(left)} repaired"
        say(f"store {url}: {counts if findings else 'nothing is missing or damaged'}")
    if left:
        advice = "docs/guides/recovery.md says what is lost with each object"
        warn(advice if repair else "try: dcnr store check --repair")
        raise typer.Exit(EXIT_FAILURE)


def _default_store(network: str | None) -> str:
    try:
        with open_client(network) as net:
            return net.status().store
    except Unreachable:
        known = [str(store) for home in ("up", "orchestrator") if (store := state_folder() / home / "store").is_dir()]
        if network or len(known) != 1:
            raise UsageError("no network answers that could say where its store is: name it with --store") from None
        return known[0]


async def _open(url: str) -> Store:
    """Opens an existing store; never creates one."""
    from dcnr.runtime.store.opening import open_other

    return await open_other(os.environ, url, False)


async def _check(url: str, repair: bool, network: str | None) -> tuple[list[Finding], set[str]]:
    """Checks a store and optionally repairs it. Returns all findings, and the keys of the objects that remain missing or damaged."""
    from dcnr.runtime.store.mirror import checking

    store = await _open(url)
    other = await _partner(store)
    findings = left = await checking.check(store, other)
    if repair and other is not None and any(finding.has_copy for finding in left):
        await checking.repair(store, other, left)
        left = [finding for finding in left if not finding.has_copy]
    keys = {finding.key for finding in left}
    return findings, await _recall(store, keys, network) if repair else keys


async def _partner(store: Store) -> Store | None:
    """The mirror of a store, or the store of a mirror."""
    from dcnr.runtime.store.replication import markers

    source, url = await markers.source_of(store), await markers.mirror_of(store)
    try:
        if url and await markers.is_copy(mirror := await _open(url), await markers.stores_of(store)):
            return mirror
        if not url and source is not None:
            with suppress(markers.ContinuedElsewhere):  # It is a store of its own.
                await markers.still_a_mirror(store)
                first = await _open(source.url)
                return first if await markers.stores_of(first) == source.stores else None
    except (StoreError, markers.ContinuedElsewhere) as error:
        warn(f"no second store is used: {error}")
    return None


async def _recall(store: Store, keys: set[str], network: str | None) -> set[str]:
    """Asks the PNodes to upload the VNode states among ``keys`` again. Returns the keys that are still missing."""
    import asyncio

    from dcnr.runtime.store.replication.layout import hash_in

    states = {key: sha256 for key in keys if "/objects/" in key and (sha256 := hash_in(key))}

    def ask() -> int:
        with open_client(network) as net:
            if net.status().store != store.url:
                raise UsageError("the network that answers has another store")
            return sum(
                net.recall(session, [sha256 for key, sha256 in states.items() if key.split("/")[1] == session])
                for session in sorted({key.split("/")[1] for key in states})
            )

    try:
        if not states or not await asyncio.to_thread(ask):
            return keys
    except DCNRError as error:
        warn(f"PNodes were not asked: {error}")
        return keys
    warn(f"asking PNodes for {len(states)} state{'s' if len(states) > 1 else ''}")
    until = time.monotonic() + _QUIET_S
    while states and time.monotonic() < until:
        await asyncio.sleep(0.5)
        for key, sha256 in list(states.items()):
            with suppress(StoreError):
                if await store.sha256(key) == sha256:
                    del states[key]
                    keys.discard(key)
                    until = time.monotonic() + _QUIET_S
    if states:
        warn("large states may still arrive: check again later")
    return keys


@app.command("compare")
def compare(
    first: Annotated[str, typer.Argument(metavar="STORE", help="A folder or s3://bucket/prefix.")],
    second: Annotated[str, typer.Argument(metavar="STORE", help="Its mirror, which may have been continued.")],
    json: JsonOption = False,
) -> None:
    """List the differences between two stores. Compares sessions, datasets, releases, charters, members and exclusions."""
    import asyncio

    from dcnr.runtime.store.mirror.comparing import differences

    async def compared() -> dict[str, tuple[str, str]]:
        return await differences(await _open(first), await _open(second))

    differing = asyncio.run(compared())
    if json:
        print_json({"differences": [{"what": what, "first": a, "second": b} for what, (a, b) in differing.items()]})
        return
    for what, both in differing.items():
        say(printable(what))
        for url, has in zip((first, second), both, strict=True):
            say(printable(f"  {url}: {has or 'not there'}"))
    if not differing:
        say("both have the same sessions, datasets, releases, charters, members and exclusions")
