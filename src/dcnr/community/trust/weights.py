"""The privacy of the weights of releases, which follows from their recorded origin."""

from __future__ import annotations

from collections.abc import Mapping

from dcnr.community.trust.readers import PUBLIC_DATA, Audience, Privacy
from dcnr.ids import Sha256
from dcnr.model.recipe.release_metadata import is_trained
from dcnr.protocol.session.release import Release

AUDIENCE = "audience"
"""Key in the origin of a checkpoint's release that says that its session was public. Without it, the weights are the community's."""


def recorded_privacy(session: Privacy) -> dict[str, str]:
    """Returns the part of a release's origin that keeps the privacy of its session beyond that session's deletion."""
    return {AUDIENCE: Audience.PUBLIC.value} if session == PUBLIC_DATA else {}


def is_public(release: Release, releases: Mapping[str, Release]) -> bool:
    """Whether all weights of a release are public. ``releases``: those of the store by id, oldest first.

    An imported model is public, unless it is known to be trained: its files say so, or an older private release has the same weights.
    An adapter is at least as private as its base.
    """
    if not _is_public_origin(release):
        return False
    if release.base_id:
        base = releases.get(release.base_id)
        if base is None or not is_public(base, releases):
            return False
    own = _own_objects(release)
    original = next((one for one in releases.values() if _own_objects(one) == own), release)
    return _is_public_origin(original)


def _is_public_origin(release: Release) -> bool:
    if "session" in release.origin:
        return release.origin.get(AUDIENCE) == Audience.PUBLIC
    return not release.dataset and not is_trained(release.origin)


def _own_objects(release: Release) -> set[Sha256]:
    return {one.sha256 for one in (release.adapters or release.weights).values()}
