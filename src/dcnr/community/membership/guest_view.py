"""What a guest's machine learns from an orchestrator's status and events: the PNodes, the models, and how to reach the servers.

Both are allowlists, so that a new field or event is the community's own until it is added here.
"""

from __future__ import annotations

from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, TRUSTED_DATA, Privacy
from dcnr.protocol import messages as m

_PUBLIC_EVENTS = frozenset(
    (
        *("pnode_registered", "pnode_gone", "pnode_back", "leaving", "of_use_again", "trust_changed"),
        *("quarantined", "quarantine_ended", "distrusted", "distrust_ended"),
        *("replica_added", "replica_lost", "replica_ended", "split_undone"),
        *("release_promoted", "release_rolled_back", "charter_adopted", "store_stalled", "store_recovered"),
    )
)
_TRUSTED_EVENTS = frozenset({"queued_entry_refused", "evidence_refused"})
"""The events whose reasons may quote a ballot or a question."""


def event_privacy(kind: str) -> Privacy:
    """Returns the privacy of an event that belongs to no session."""
    if kind in _PUBLIC_EVENTS:
        return PUBLIC_DATA
    return TRUSTED_DATA if kind in _TRUSTED_EVENTS else COMMUNITY_DATA


def status_for_guest(status: m.Status) -> m.Status:
    """Returns a status without what concerns the community's people, invites, keys and storage."""
    return m.Status(
        descriptor=status.descriptor,
        community=status.community,
        version=status.version,
        features=status.features,
        unix_s=status.unix_s,
        uptime_s=status.uptime_s,
        resident_bytes=status.resident_bytes,
        store="",
        others=status.others,
        standbys=tuple(map(_standby_for_guest, status.standbys)),
        is_standby=status.is_standby,
        waits_for=status.waits_for,
        domains=_domains_for_guest(status.domains),
        charter_expires_unix_s=status.charter_expires_unix_s,
        expiry_warnings=status.expiry_warnings,  # An operator reads like a guest, and anybody may list certificates.
        nodes=status.nodes,
        too_old=status.too_old,
        sessions=status.sessions,
        sessions_running=status.sessions_running,
        idle=status.idle,
        group_idle=status.group_idle,
        splits=status.splits,
        unaudited=status.unaudited,
        replica_warnings=status.replica_warnings,
        training_warnings=status.training_warnings,
    )


def _standby_for_guest(state: m.StandbyState) -> m.StandbyState:
    return m.StandbyState(
        peer=state.peer,
        addresses=state.addresses,
        url=state.url,
        domains=_domains_for_guest(state.domains),
        copy_only=state.copy_only,
        version=state.version,
        behind_s=state.behind_s,
        age_s=state.age_s,
        silent_s=state.silent_s,
    )


def _domains_for_guest(domains: tuple[m.DomainState, ...]) -> tuple[m.DomainState, ...]:
    return tuple(m.DomainState(name=domain.name, expires_unix_s=domain.expires_unix_s) for domain in domains)
