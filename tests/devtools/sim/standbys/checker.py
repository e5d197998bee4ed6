"""The invariants of a community with standbys. Methods raise :class:`Violation`."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial

from dcnr.community.people.log import TEXT_PREFIXES, submission_of, tombstone_key
from dcnr.community.people.submissions import Submissions, texts_of
from dcnr.devtools.sim.violation import Violation
from dcnr.runtime.store.replication import layout, markers
from tests.devtools.sim.standbys.durability import TEXT, Durability
from tests.devtools.sim.standbys.site import Site
from tests.devtools.sim.standbys.world import BOUND_S, StandbyWorld

_LOG = Submissions.key(0).rstrip("0")


class StandbyChecker:
    """Observes the disks of all sites, and what people are told."""

    def __init__(self, world: StandbyWorld) -> None:
        for site in world.sites:
            site.disk.on_created, site.disk.on_deleted = partial(self.created, site), partial(self.deleted, site)
        self._disks = {site.name: site.disk for site in world.sites}
        self.written = {site.name: dict(site.disk.objects) for site in world.sites}
        """The newest content that each key has had, by site."""
        self.texts: dict[str, str] = {}
        """The unique text of each submission, by its ids."""
        self.durability = Durability(world.sites)
        self.revoked: dict[str, tuple[str, float, set[str]]] = {}
        """For each removed or renewed key: the store that has logged it, the time, and the standbys that have confirmed it."""

    def created(self, site: Site, key: str, data: bytes) -> None:
        self.written[site.name][key], objects = data, site.disk.objects
        if site.follower is None:
            site.changes.created(key)
        if text := key.startswith(TEXT_PREFIXES) and TEXT.search(data):
            self.texts[submission_of(key)] = text[0].decode()
        if key.startswith(_LOG):
            logged = [self.texts[id] for entry in _log(site) for id in _submitted(entry)]
            if len(set(logged)) < len(logged):
                raise Violation("AppendOnce", f"{key} of {site.name} logs a submission again")
        if site.follower is not None and key.startswith(layout.LASTING):
            # A reply from before the store's rollback may arrive after it.
            before = self.durability.lost_objects.get(key) if site.store == self.durability.lost else None
            if data not in ((source := self.written[site.store]).get(key), before):
                raise Violation("MirrorEqual", f"{key} of {site.name} differs from that of {site.store}")
            stored = self._disks[
                site.store
            ].objects  # A former standby may lack a text or a release that is not current.
            named = [*layout.named(key, data)] if layout.names_others(key) else []
            named += (
                (text for text in texts_of(data) if tombstone_key(submission_of(text)) not in source)
                if key.startswith(_LOG)
                else ()
            )
            if missing := [other for other in (layout.before(key), *named) if other in stored.keys() - objects]:
                raise Violation("MirrorOrder", f"{site.name} has {key} before {missing[0]}")
        if site.follower is not None and key == markers.BEGUN:
            raise Violation("ReadOnly", f"the mirror of {site.name} is continued without a takeover")

    def deleted(self, site: Site, key: str) -> None:
        if site.follower is None:
            site.changes.count_write(key)
        self.durability.deleted(site, key)

    def must_refuse(self, site: Site, key: str, unix_s: float) -> bool:
        """Whether a site must not accept a personal key now. A store that lacks its removal accepts it until that is delivered."""
        store, at_s, confirmed = self.revoked.get(key, ("", 0.0, set()))
        if site.follower is not None and site.peer in confirmed:
            return True
        if store and store == self.durability.lost and self._disks[store].objects:  # It was rolled back.
            return False
        with suppress(KeyError):
            copies = json.loads(site.disk.objects[markers.SOURCE])["stores"][-1] == store
            if copies and (site.peer in confirmed or (site.follower is not None and unix_s > at_s + BOUND_S)):
                return True
        return site.name == store


def _log(site: Site) -> list[bytes]:
    return [data for key, data in sorted(site.disk.objects.items()) if key.startswith(_LOG)]


def _submitted(entry: bytes) -> list[str]:
    return list(map(submission_of, texts_of(entry)))
