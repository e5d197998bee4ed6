"""Counts and measures the approved examples on which a training request would train."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.community.people.examples import NONE_EVERY, RatedExample
from dcnr.community.people.submissions import Submissions
from dcnr.community.people.votes import Votes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.releases import StoredReleases

_SAMPLE = 32
"""Examples that are read to estimate the length of all."""
_SETTING_CHARACTERS, _TASK_CHARACTERS, _PASSAGE_CHARACTERS = 125, 125, 800
"""Typical lengths of the setting, of the instruction that follows excerpts, and of a whole passage."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ExampleCounts:
    approved: int
    new: int
    """Number of examples that were approved after those of the newest vote in which the current release took part."""
    changed: bool
    """Whether examples were added or removed since then."""


def unvoted(submissions: Submissions, votes: Votes, releases: StoredReleases) -> ExampleCounts:
    """Compares the approved examples with those of the last vote. The same ones would give weights that have had their vote."""
    approved = [example for example in submissions.approved(submissions.position) if example.trains]
    for vote in reversed(votes.all):
        candidate = releases.readable.get(vote.candidate)
        version = submissions.datasets.get(vote.dataset if candidate is None else candidate.dataset)
        if version is not None and releases.state.current in (vote.candidate, vote.current):
            new = sum(not example.was_approved(version.position) for example in approved)
            changed = new > 0 or len(approved) != sum(version.authors.values())
            return ExampleCounts(approved=len(approved), new=new, changed=changed)
    return ExampleCounts(approved=len(approved), new=len(approved), changed=bool(approved))


def has_retracted(submissions: Submissions, dataset: str) -> bool:
    """Whether a frozen dataset has an example that has lost its approval since."""
    if (version := submissions.datasets.get(dataset)) is None:
        return False
    return sum(example.trains for example in submissions.approved(version.position)) < sum(version.authors.values())


async def estimated_size(effects: Effects, submissions: StoredSubmissions) -> dict[str, float]:
    """Estimates from an even sample the ``mean_characters`` of the approved examples with their passages (0 = there are none), and the
    number by which their dataset is larger, because of the pointer's examples. Its name in replies is ``gate_examples``."""
    state = await submissions.fresh()
    ids = [example.id for example in state.approved(state.position) if example.trains]
    texts = await concurrently(effects, submissions.text, ids[:: len(ids) // _SAMPLE + 1])
    sample = [RatedExample.from_bytes(text) for text in texts if text is not None]
    count = max(len(sample), 1)
    written = sum(bool(example.written) for example in sample)
    pointing = sum(bool(example.passages) for example in sample) * (1 + 1 / NONE_EVERY)
    return {
        "mean_characters": sum(map(_characters, sample)) / count,
        "gate_examples": round(len(ids) * (written + pointing) / count) - len(ids),
    }


def _characters(example: RatedExample) -> int:
    passages = sum(end - start for excerpt in example.excerpts for start, end in excerpt.spans)
    passages = passages or _PASSAGE_CHARACTERS * len(example.passages)
    setting = _SETTING_CHARACTERS if example.setting or not example.passages else 0
    task = _TASK_CHARACTERS if example.excerpts else 0
    return setting + task + passages + sum(len(message["content"]) for message in example.messages)
