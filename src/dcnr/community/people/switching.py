"""Switches of the community's model: whether an order to promote or roll back still applies, and what has become of a vote's candidate."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.community.people.actions import Overtaken
from dcnr.community.people.votes import WON, Vote
from dcnr.protocol.session.release import Releases

SWITCHED = Overtaken(by="model_switched")


def seen_of(releases: Releases) -> str:
    """The state of the community's model that an organizer's page shows, and sends back with each order."""
    return str(len(releases.switches))


@dataclass(frozen=True, slots=True, kw_only=True)
class Order:
    """Who switches the model, and on which state. The default is a producer's command, which acts on the present one."""

    organizer: str = ""
    seen: str = ""

    def is_overtaken(self, releases: Releases) -> bool:
        return self.seen not in ("", seen_of(releases))


def unneeded_rollback(releases: Releases, release: str) -> Overtaken | None:
    """Decides about a rollback of ``release`` that has changed nothing: it was done already, unless something else has followed."""
    is_newest = not releases.switches or releases.switches[-1].release == release
    return None if release in releases.rolled_back and is_newest else SWITCHED


def fate(vote: Vote, releases: Releases) -> str:
    """What has become of a vote's candidate: it is ``current``, or a winner that is ``waiting`` or was ``rolled_back`` or ``replaced``.
    ``outdated`` = its opponent is not the current release any more; '' = there is nothing to tell."""
    if vote.candidate == releases.current:
        return "current"
    if vote.outcome == WON and vote.candidate in releases.once_current:
        return "rolled_back" if vote.candidate in releases.rolled_back else "replaced"
    if vote.current != releases.current:
        return "outdated"
    return "waiting" if vote.outcome == WON else ""
