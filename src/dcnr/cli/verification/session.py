"""Recomputes steps of a session in a child process, because the thread count must be set before torch is loaded.

:mod:`dcnr.community.trust.recomputation` chooses the checkpoints and compares bits; :func:`collect` fetches their data from the network.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.community.trust.on_demand import OnDemand
from dcnr.community.trust.recomputation import RecomputationVerdict, RecordedSteps, compared, plan, state_file
from dcnr.errors import ComputeError, Refused
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.orchestrator.placement.numeric_classes import is_portable, offered_classes
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import Entry, trained
from dcnr.protocol.session.record import Record
from dcnr.runtime.process.compute_child import run_child
from dcnr.runtime.store.replication.logs import ReplayedLog

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.protocol.session.checkpoint import CheckpointManifest


def collect(net: Client, run: Run, first: int = 0, last: int | None = None) -> RecordedSteps:
    """Fetches a session's record, log, checkpoint hashes and starting states from the network. Frozen weights are fetched when they are
    used, so ``net`` must stay open. Raises the errors of :func:`plan`."""
    files = run.files()
    entries = [Entry.from_bytes(entry) for entry in files.entries]
    record = Record.from_bytes(files.record)
    planned = plan(entries, (c.step for c in files.commits), first, last, mixed=record.recipe.mixed)
    record = replace(record, recipe=trained(record.recipe, entries))
    manifests = {step: run.manifest(files, step) for step in planned.commits}
    unchecked = _unchecked_commits(net, files)
    for commit in unchecked:  # A release may have a checkpoint of which the session only keeps the manifest.
        if planned.base_step < commit.step < planned.commits[-1] and not record.recipe.mixed:
            manifests[commit.step] = run.manifest(replace(files, commits=(commit,)), commit.step)
    manifests = dict(sorted(manifests.items()))
    base = run.manifest(files, planned.base_step) if planned.base_step else run.initial(files)
    sources = {} if base is None else dict.fromkeys(base.states, base)
    frozen = record.computed(analyse(from_canonical_json(files.definition))).frozen
    if frozen and (release := run.initial(files)) is not None:
        # The record names the release, so a checkpoint that names other frozen weights is found to differ.
        sources |= {vnode: release for vnode in release.states if vnode in frozen}

    def download(manifest: CheckpointManifest, vnode: VNodeId) -> bytes:
        nonlocal files
        try:
            return run.state_object(files, manifest, vnode)
        except Refused:  # Downloading a large model may take longer than a token is valid.
            files = run.files()
            return run.state_object(files, manifest, vnode)

    losses = {
        step: loss
        for manifest in manifests.values()
        for step, loss in manifest.losses
        if planned.base_step < step <= planned.commits[-1]
    }
    # A checkpoint may soon be deleted, but the release stays.
    early = {vnode: download(manifest, vnode) for vnode, manifest in sources.items() if vnode not in frozen}

    def base_object(name: str) -> bytes:
        vnode = VNodeId(name)
        return early[vnode] if vnode in early else download(sources[vnode], vnode)

    threads, portable = _settings_of(net, planned.numeric_class, record)
    return RecordedSteps(
        session=files.session,
        record=record.to_bytes(),
        definition=files.definition,
        numeric_class=planned.numeric_class,
        threads=threads,
        portable=portable,
        base_step=planned.base_step,
        base_objects=OnDemand(sources, base_object),
        states={
            step: {vnode: stored.sha256 for vnode, stored in manifest.states.items()}
            for step, manifest in manifests.items()
        },
        losses=losses,
        vouches_for=tuple(manifest.sha256 for manifest in manifests.values()) if unchecked else (),
        objects={
            step: {vnode: download(manifest, vnode) for vnode in manifest.states if vnode not in frozen}
            for step, manifest in manifests.items()
            if record.recipe.mixed
        },
    )


def _unchecked_commits(net: Client, files: m.SessionFiles) -> list[m.CommitInfo]:
    """The session's valid checkpoints that have unchecked steps, and that it or a release still uses; and those that replace a
    release's checkpoint after a verdict."""
    log = ReplayedLog(files.session)
    for entry in files.entries:
        log.take(entry)
    used: set[str] = {commit.manifest for commit in files.commits if log.state.audits.doubtful(commit.step)}
    if log.state.authority:  # Only communities have audits.
        marks = [steps for release in net.releases() for steps in release.unchecked]
        discarded = {steps.last for steps in marks if not steps.manifest}
        used.update(steps.manifest for steps in marks)
        used.update(base.manifest for base in log.valid if base.manifest and base.step in discarded)
    return [
        m.CommitInfo(step=base.step, manifest=base.manifest)
        for base in log.valid
        if base.manifest and base.manifest in used
    ]


def _settings_of(net: Client, numeric_class: str, record: Record) -> tuple[int, bool]:
    """Returns the worker threads of a numeric class, and whether the class is portable. If no machine of the class is connected: one thread
    (a PNode's default) and the session's own setting."""
    if record.recipe.mixed or record.recipe.int8_base:
        return 1, False
    for offered in (node.capabilities for node in net.nodes()):
        if numeric_class in (offered.numeric_class, *offered_classes(offered)):
            # A data-parallel contributor computes each microbatch with one thread.
            threads = offered.threads if offered.numeric_class == numeric_class else 1
            return threads, is_portable(numeric_class, offered)
    return 1, record.recipe.exact == "portable"


def recompute(
    address: str, recorded: RecordedSteps, on_step: Callable[[int, bool], None] | None = None
) -> RecomputationVerdict:
    """Recomputes the steps in a child process of their numeric class, and compares the bits. Calls ``on_step`` with each step and whether
    its loss is equal. Raises :class:`ComputeError` if the child fails."""
    differences: list[str] = []
    states: dict[int, dict[str, str]] = {}
    distances: dict[int, float] = {}
    loss_distance = 0.0
    for line in _child(address, recorded):
        match line:
            case {"step": step, "loss": loss}:
                expected = recorded.losses.get(step)
                equal = expected is None or expected == loss
                if expected is not None and not equal:
                    loss_distance = max(loss_distance, abs(expected - loss))
                    differences.append(f"step {step}: the session's loss is {expected!r}, recomputed {loss!r}")
                if on_step is not None:
                    on_step(step, equal)
            case {"commit": step, "states": found}:
                states[step] = found
                distances |= {step: line["distance"]} if recorded.mixed else {}
            case _:
                raise ComputeError(f"unexpected output of the recomputing process: {line!r}")
    verdict = replace(compared(recorded, states, differences), loss_distance=loss_distance, weight_distances=distances)
    return replace(verdict, differences=()) if recorded.mixed else verdict


def _child(address: str, recorded: RecordedSteps) -> Iterable[Any]:
    """Run :mod:`dcnr.cli.verification.session_child` and yield its JSON lines."""
    with tempfile.TemporaryDirectory(prefix="dcnr-verify-", ignore_cleanup_errors=True) as name:
        folder = Path(name)
        (folder / "record.json").write_bytes(recorded.record)
        (folder / "definition.json").write_bytes(recorded.definition)
        for step, objects in {recorded.base_step: recorded.base_objects, **recorded.objects}.items():
            for vnode, data in objects.items():
                (folder / state_file(step, vnode)).write_bytes(data)
        request = {
            "address": address,
            "session": recorded.session,
            "threads": recorded.threads,
            "numeric_class": recorded.numeric_class,
            "base_step": recorded.base_step,
            "base_vnodes": list(recorded.base_objects),
            "commits": sorted(recorded.states),
        }
        (folder / "request.json").write_bytes(json.dumps(request).encode())
        own = ""
        # If no connected PNode has the class, it may be the portable one all the same.
        for portable in dict.fromkeys((recorded.portable, True)):
            arguments = [folder, int(portable)]
            with closing(
                run_child("dcnr.cli.verification.session_child", arguments, recorded.threads, portable)
            ) as lines:
                offered = next(lines)
                own = own or offered["numeric_class"]
                if recorded.mixed or offered["numeric_class"] == recorded.numeric_class:
                    yield from lines
                    return
            if not offered["portable_supported"]:
                break
        raise ComputeError(
            f"recomputing failed: this machine has numeric class {own[:8]}, but the steps were computed by class "
            f"{recorded.numeric_class[:8]}. Nothing was compared. Verify on a machine with the same processor and torch (`dcnr doctor` "
            "shows both)"
        )
