"""The table of all events that have no class in :mod:`dcnr.protocol.session.events`: their typed fields, severity and message templates.

Programs get them as :class:`~dcnr.protocol.session.events.Other`, ``dcnr events`` and the dashboard show the messages, and the simulator checks each
event against this table.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any


class Level(StrEnum):
    """Severity of an event."""

    DETAIL = "detail"
    INFO = "info"
    WARNING = "warning"
    """Severity of a failure that the network handles by itself."""
    ERROR = "error"
    """Severity of a failure that needs a person to act."""


class PeerField(str):
    """Marker type of an event field that holds the id of a peer."""


class PeersField(list[str]):
    """Marker type of an event field that holds a list of peer ids."""


TYPES: Mapping[str, type] = {
    **dict.fromkeys(("peer", "by", "lost", "twin", "sender", "receiver", "silent"), PeerField),
    **dict.fromkeys(("peers", "auditors", "from"), PeersField),
    **dict.fromkeys(("step", "steps", "first", "last", "base_step", "edge", "version", "number", "objects"), int),
    **dict.fromkeys(("current", "ours", "instance", "hosts", "pnodes", "local", "memory_bytes", "missing_bytes"), int),
    **dict.fromkeys(("gflops", "gain_s", "cost_s", "took_s"), float),
    **dict.fromkeys(("deleted", "undo", "contributed"), bool),
    **dict.fromkeys(("vnodes", "missing", "stage_s"), list),
    **dict.fromkeys(("reason", "result", "cause", "message", "evidence", "invite", "operator", "class", "vnode"), str),
    **dict.fromkeys(("model_name", "release_name", "link"), str),
    **dict.fromkeys(("model", "network", "release", "host", "address", "refused_host", "refused_at"), str),
}
"""Type of each event field by name, which is the same in all events."""
_TYPED_NAMES = {"model": "model_name", "network": "model_name", "release": "release_name"}
"""Maps event fields that hold a model or release, as programs expect them, to the fields with display names, which messages prefer."""
_FIELD = re.compile(r"\{(\w+)\}")
_OPTIONAL = re.compile(r"\[([^\]]*)\]")
_HASH = re.compile(r"[0-9a-f]{32,}")


def with_model_name(data: dict[str, Any], model_name: str) -> dict[str, Any]:
    """Returns the fields of an event plus the name under which its model was imported, if it has one."""
    return data | {"model_name": model_name} if model_name else data


@dataclass(frozen=True, slots=True)
class Notice:
    """Severity and message template of one kind of event. ``more`` names the fields that ``sentence`` does not show. ``sentence`` has
    fields in braces; a part in brackets is left out if one of its fields is empty."""

    level: Level
    sentence: str
    more: str = ""
    followed: bool = False
    """Whether a terminal that follows the session also prints this event."""

    def text(self, data: Mapping[str, Any]) -> str:
        """Formats the message, with shortened ids. It tolerates missing and unknown fields, which other versions may send."""
        data = {**data, **{name: data[typed] for name, typed in _TYPED_NAMES.items() if data.get(typed)}}

        def optional(part: re.Match[str]) -> str:
            return part[1] if all(data.get(name) for name in _FIELD.findall(part[1])) else ""

        return _FIELD.sub(lambda name: _shown(name[1], data.get(name[1], "?")), _OPTIONAL.sub(optional, self.sentence))

    def problem(self, data: Mapping[str, Any]) -> str:
        """Returns why an event's data do not match this declaration, or '' if they do."""
        known = {*_FIELD.findall(self.sentence), *self.more.split()}
        if missing := set(_FIELD.findall(_OPTIONAL.sub("", self.sentence))) - data.keys():
            return f"{min(missing)} is missing"
        for name, value in data.items():
            if name not in known or not isinstance(value, _JSON.get(TYPES[name], TYPES[name])):
                return f"{name} = {value!r} is not in the table"
        return ""


_JSON: Mapping[type, Any] = {PeerField: str, PeersField: list | tuple, list: list | tuple, float: int | float}


def _shown(name: str, value: Any) -> str:
    if isinstance(value, list | tuple):
        return " and ".join(str(each)[:8] for each in value) if TYPES[name] is PeersField else f"{len(value):,}"
    if isinstance(value, float):
        return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"
    return (
        str(value)[:8] if TYPES[name] is PeerField else str(value)[:12] if _HASH.fullmatch(str(value)) else str(value)
    )


DETAIL, INFO, WARNING, ERROR = Level
# fmt: off
NOTICES: Mapping[str, Notice] = {
    # PNodes
    "pnode_registered": Notice(INFO, "PNode {peer} has joined, with {gflops} GFLOP/s", "host memory_bytes class"),
    "pnode_gone": Notice(WARNING, "PNode {peer} is gone: {reason}", "contributed"),
    "worker_restarted": Notice(WARNING, "PNode {peer} restarts its worker: {reason}", followed=True),
    "int8_withdrawn": Notice(WARNING, "this PNode takes no more sessions with an int8 base: {reason}"),
    "pnode_back": Notice(INFO, "PNode {peer} is back"),
    "leaving": Notice(INFO, "PNode {peer} hands over its work, and takes nothing new"),
    "of_use_again": Notice(INFO, "PNode {peer} takes work again"),
    "home_copied": Notice(ERROR, "[PNode {peer}: ]{reason}", "host address refused_host refused_at"),
    "peer_floods": Notice(WARNING, "peer {peer} is ignored for a while: {reason}"),
    "unexpected_message": Notice(DETAIL, "peer {peer} has sent the unexpected message {message}"),
    # sessions
    "session_created": Notice(INFO, "a session of {steps} steps is created for model {network}", "model_name"),
    "session_deleted": Notice(INFO, "the session is deleted"),
    "session_forbidden": Notice(ERROR, "the session may not continue: {reason}"),
    "session_unreadable": Notice(ERROR, "the session cannot be read: {reason}"),
    "network_unreadable": Notice(ERROR, "model {network} cannot be read: {reason}"),
    "garbage_collected": Notice(INFO, "{objects} objects were found that nothing needs", "deleted"),
    "states_loaded": Notice(DETAIL, "a PNode has loaded {vnodes} VNodes of step {base_step}, {local} of them from its own disk"),
    "ticket_refused": Notice(WARNING, "PNode {peer} refuses its VNodes: {reason}", "missing_bytes"),
    "task_refused": Notice(WARNING, "PNode {peer} refuses a microbatch: {reason}"),
    "task_failed": Notice(WARNING, "step {step} has failed[ in VNode {vnode}]: {reason}", "cause"),
    "mark_failed": Notice(WARNING, "the peer snapshot of step {step} has failed: {reason}"),
    "evaluation_skipped": Notice(WARNING, "a checkpoint[ of step {step}] is not evaluated: {reason}"),
    "checkpoint_skipped": Notice(WARNING, "the checkpoint of step {step} is skipped, and others may be: storing an earlier one has taken {took_s} s or more", followed=True),
    "checkpoints_slow": Notice(WARNING, "steps spend most of their time waiting for checkpoints, which take {took_s} s each: a larger --checkpoint-every trains faster", "step", followed=True),
    "checkpoint_unreadable": Notice(WARNING, "PNode {peer} cannot read the checkpoint of step {step}: {reason}"),
    # the store
    "store_stalled": Notice(ERROR, "{reason}: checkpoints wait for it, and so do steps that need data or a new placement", followed=True),
    "store_recovered": Notice(INFO, "the store works again, after {took_s} s", followed=True),
    # moves
    "moving": Notice(INFO, "VNodes move[ away from PNode {from}] after the current step"),
    "turn_over": Notice(WARNING, "a model with requests needs the memory; training continues from step {step} afterwards"),
    "no_place_to_move": Notice(WARNING, "VNodes[ of PNode {from}] cannot move: {reason}"),
    "move_given_up": Notice(WARNING, "the move after step {step} takes too long, so the session continues where it is"),
    "rebalancing": Notice(INFO, "VNodes move, because that saves {gain_s} s and costs {cost_s} s", "stage_s"),
    "updater_found": Notice(INFO, "PNode {peer} can update the whole model, so the pipeline becomes data-parallel after the current step"),
    "no_path": Notice(WARNING, "PNodes {peers} cannot reach each other: the session continues as soon as they do", followed=True),
    "parted": Notice(WARNING, "PNodes {peers} cannot reach each other, so the session is placed without one of them"),
    # orchestrators
    "taking_over": Notice(WARNING, "this orchestrator takes the session over[, because {silent} is silent]"),
    "adopted": Notice(INFO, "the session continues after step {step} on the same {hosts} PNodes", "instance"),
    "not_adopted": Notice(WARNING, "the session is placed again[, because PNode {peers} does not answer]"),
    "stale_epoch": Notice(DETAIL, "PNode {peer} obeys a newer owner of the session", "current ours"),
    "stepped_down": Notice(WARNING, "another orchestrator owns the session: {reason}"),
    # data-parallel training
    "contribution_refused": Notice(DETAIL, "PNode {peer} computes no microbatches: {reason}"),
    "contribution_wrong": Notice(WARNING, "the gradient sum of PNode {peer} does not count: {reason}"),
    "contributor_left_out": Notice(WARNING, "the step continues without PNode {peer}: {reason}"),
    "updater_lost": Notice(WARNING, "PNode {by} updates the weights without PNode {lost} ({reason}); no step is computed again", followed=True),
    "second_updater": Notice(INFO, "PNode {peer} gets the state after the next step, so that two PNodes update the weights", followed=True),
    "updaters_disagree": Notice(WARNING, "PNodes {peers} have different weights after step {step}", followed=True),
    # twins
    "twin_replaced": Notice(WARNING, "PNode {lost} is gone: [its twin, PNode {by}, continues; ]its pipeline stage is computed only once", followed=True),
    "twin_failed": Notice(WARNING, "PNode {peer}, one of two twins, has failed: {reason}"),
    "twin_late": Notice(WARNING, "PNode {peer} is a straggler: its twin has finished step {step}"),
    "twins_disagree": Notice(WARNING, "PNodes {peer} and {twin} have different results of step {step}: a third one computes it", followed=True),
    "pairing": Notice(INFO, "the pipeline stage on {peers} can get a twin again", followed=True),
    # audits
    "audited": Notice(DETAIL, "steps {first} to {last} of PNode {peer}: {result}[, recomputed by {auditors}][; {reason}][; evidence {evidence}]"),
    "answer_audited": Notice(DETAIL, "a response of {model} by PNode {peer}: {result}[, recomputed by {auditors}][; {reason}][; evidence {evidence}]"),
    "audit_undecided": Notice(WARNING, "the audit of PNode {peer} by {auditors} has no result: {reason}", followed=True),
    "suspected": Notice(WARNING, "PNode {by} doubts what PNode {peer} has sent in step {step}: {reason}", "edge"),
    "receipt_refused": Notice(WARNING, "a receipt of PNode {peer} is refused: {reason}"),
    "receipts_differ": Notice(WARNING, "PNodes {sender} and {receiver} disagree about what was sent in step {step}", "edge"),
    "evidence_refused": Notice(WARNING, "the evidence against PNode {peer} cannot be used: {reason}"),
    "evidence_incomplete": Notice(WARNING, "evidence[ {evidence}] lacks {missing} objects[ of PNode {peer}][: {reason}]"),
    "quarantined": Notice(WARNING, "PNode {peer} gets no work for a while: {reason}"),
    "distrusted": Notice(WARNING, "PNode {peer} gets no inference requests for a while: {reason}"),
    "distrust_ended": Notice(INFO, "PNode {peer} is no longer distrusted", "reason"),
    "quarantine_ended": Notice(INFO, "the quarantine of PNode {peer} is over", "reason"),
    # the community
    "joined_community": Notice(INFO, "machine {peer} is admitted[ by invite {invite}]"),
    "person_joined": Notice(INFO, "a person has joined by link {link}, and waits for a producer's confirmation"),
    "community_changed": Notice(INFO, "the exclusions have changed[ for {peer}][, invite {invite}]", "undo"),
    "trust_changed": Notice(INFO, "the certificates of PNode {peer} have changed[: operator {operator} certifies it]"),
    "charter_adopted": Notice(INFO, "version {version} of the charter applies"),
    "charter_refused": Notice(WARNING, "a charter is refused: {reason}"),
    "charter_fork": Notice(ERROR, "two versions of the charter compete: {reason}"),
    "ledger_entry_refused": Notice(WARNING, "entry {number} of the ledger is refused: {reason}"),
    "queued_entry_refused": Notice(WARNING, "an entry of a standby's queue is refused: {reason}"),
    # releases and inference
    "release_promoted": Notice(INFO, "release {release} is promoted[ for model {model}]", "model_name"),
    "release_rolled_back": Notice(INFO, "release {release} is rolled back[ for model {model}]", "model_name release_name"),
    "release_unreadable": Notice(ERROR, "release {release} cannot be read: {reason}"),
    "replica_added": Notice(INFO, "PNode {peer} serves a replica of {model}", "pnodes"),
    "replica_ended": Notice(INFO, "PNode {peer} stops serving {model}[: {reason}]"),
    "replica_lost": Notice(WARNING, "PNode {peer}, which served {model}, is lost"),
    "split_undone": Notice(INFO, "{model} is no longer split for speed: {reason}"),
}
# fmt: on
