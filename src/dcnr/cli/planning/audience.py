"""Which PNodes a session may use, given who may read its dataset and its initial weights."""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.base.name_lists import fewer
from dcnr.cli.planning.candidates import readers
from dcnr.cli.planning.inputs import PlannedData, PlannedModel
from dcnr.client.blocking import Client
from dcnr.community.membership.names import name_of
from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, Audience, Privacy, documents_privacy, strictest
from dcnr.community.trust.standing import Standing, why_left_out
from dcnr.community.trust.weights import is_public
from dcnr.protocol.messages import NodeInfo
from dcnr.runtime.home.charter_files import read_draft


def planned_standing(net: Client, model: PlannedModel, data: PlannedData, *, public: bool) -> Standing:
    """Predicts who could take part in a session. ``public``: its dataset would be marked as public."""
    from_documents = documents_privacy(read_draft(net.charters()).charters.current)
    weights = PUBLIC_DATA
    if model.release is not None and model.stored:
        releases = {info.id: info.release for info in net.releases()}
        weights = PUBLIC_DATA if is_public(model.release, releases) else from_documents
    dataset = PUBLIC_DATA if public else COMMUNITY_DATA
    if data.is_submitted:
        dataset = from_documents
    if data.manifest is not None and data.stored and dataset != PUBLIC_DATA:
        for stored in net.audiences([data.manifest.id]).values():
            dataset = Privacy(audience=Audience(stored.audience))
    return Standing(privacy=strictest(dataset, weights), can_be_public=weights == PUBLIC_DATA and not data.is_submitted)


def left_out(nodes: Sequence[NodeInfo], standing: Standing) -> str:
    """Says which of these PNodes a planned session leaves out, and why; '' = none."""
    admitted = readers(nodes, standing.privacy)
    names = [name_of(info) for info in nodes if info not in admitted]
    return why_left_out(fewer(names), standing) if names else ""
