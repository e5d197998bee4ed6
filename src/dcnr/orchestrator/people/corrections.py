"""Tells a gateway which corrections are in force."""

from __future__ import annotations

from itertools import islice

from dcnr.community.people.corrections import in_force
from dcnr.community.people.directory import Directory
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.submission import Submission
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m

_SERVED_MOST = 1000
"""Number of the newest corrections that are served. Each request that searches sends their ids: 66 KB."""
_PAGE = 100
"""New corrections in one reply: at most 3.2 MiB."""


def _served_id(correction: Submission) -> str:
    return f"{correction.id}-{correction.revised_at}" if correction.references else correction.id


async def list_corrections(
    effects: Effects, submissions: StoredSubmissions, directory: Directory, known: frozenset[str]
) -> m.CorrectionList:
    standing = in_force(await submissions.fresh(), directory, needs_review=effects.community is not None)
    served = {_served_id(correction): correction for correction in islice(standing, _SERVED_MOST)}

    async def info(id: str) -> m.CorrectionInfo | None:
        if (text := await submissions.text(served[id].id)) is None:
            return None
        example = RatedExample.from_bytes(text)
        return m.CorrectionInfo(
            id=id,
            number=served[id].number,
            unix_s=served[id].unix_s,
            question=example.prompt[0]["content"],
            answer=example.chosen,
            passages=example.passages,
            spans=json_bytes([one.spans for one in example.excerpts]),
            quotation=json_bytes(example.quotation.to_json()) if example.quotation else b"",
        )

    missing = [id for id in served if id not in known]
    new = tuple(filter(None, await concurrently(effects, info, missing[:_PAGE])))
    return m.CorrectionList(
        new=new, ended=tuple(sorted(known - served.keys())), more=len(missing) > _PAGE and bool(new)
    )
