"""Answers requests about votes: opens and closes them, draws held-out prompts, and logs ballots."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from dcnr.community.people.directory import OWNER, Directory
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.submission import APPROVED
from dcnr.community.people.switching import fate
from dcnr.community.people.votes import Ballot, Vote, Votes
from dcnr.errors import Refused
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import CURRENT

_DRAWS = 200
"""Held-out prompts that are tried for a ballot: twice the largest quota."""


@dataclass(eq=False, repr=False)
class Voting:
    """The handlers of requests about votes. ``person`` is the id of an authenticated person."""

    effects: Effects
    votes: StoredLog[Votes]
    directory: StoredLog[Directory]
    submissions: StoredSubmissions
    releases: StoredReleases

    async def _electorate(self) -> list[str]:
        """All confirmed people; without a community, the owner as long as there are none."""
        people = [one.id for one in (await self.directory.fresh()).people.values() if not one.unconfirmed]
        if not people and self.effects.community is None:
            return [OWNER]
        return people

    async def check_opening(self, quota: int) -> None:
        """Raises :class:`~dcnr.errors.DCNRError` if no vote can be opened now, so that no candidate is frozen in vain."""
        await self.releases.fresh()
        self.releases.find(CURRENT)
        (await self.votes.fresh()).check_opening(await self._electorate(), quota)

    async def open(self, message: m.OpenVote) -> dict[str, Any]:
        await self.releases.fresh()
        candidate, current = self.releases.find(message.candidate or CURRENT), self.releases.find(CURRENT)
        for release in (candidate, current):
            if not release.reads:
                raise Refused(f"a vote compares the answers of two language models, but {release.name!r} reads no text")
        if not message.candidate:
            await self.check_opening(message.quota)
            return {}
        await self.releases.unchecked.check_release(candidate)
        electorate, unix_s = await self._electorate(), self.effects.unix_s()
        votes = await self.votes.commit(
            lambda votes: votes.open(candidate, current, electorate, message.quota, unix_s, message.training)
        )
        vote = votes.about(candidate.id)
        return {} if vote is None else self._tally(vote, "")

    async def close(self, number: int = 0, organizer: str = "") -> dict[str, Any]:
        """Closes a vote. An organizer gets the action's outcome, and a command the tally."""
        outcome = await self.votes.act(lambda votes: votes.close(number, organizer))
        return outcome if organizer else await self.tally(number, "", ballots=False)

    async def tally(self, number: int, person: str, *, ballots: bool) -> dict[str, Any]:
        await self.releases.fresh()
        vote = (await self.votes.fresh()).find(number)
        # A cleanup may have deleted a rejected candidate.
        tally = self._tally(vote, person) | {"candidate": await self.releases.name_of(vote.candidate)}
        return tally | ({"ballots": vote.published()} if ballots else {})

    def _tally(self, vote: Vote, person: str) -> dict[str, Any]:
        """Returns the tally, and for a ``person`` also that person's ballots."""
        names = {id: self.releases.named(id) for id in (vote.candidate, vote.current)}
        candidate, current = (id[:12] if release is None else release.name for id, release in names.items())
        present = self.releases.named(CURRENT)
        obstacle = vote.obstacle(person) or self._barred(vote, person)
        own = {
            "ballots": vote.published(person) if person else [],
            "left": vote.left_for(person),
            "obstacle": str(obstacle or ""),
            "obstacle_reason": obstacle.reason_code if obstacle else "",
        }
        return vote.summary() | {
            "candidate": candidate,
            "current": current,
            "closed_by_organizer": bool(vote.closed_by),
            "promoted": self.releases.was_current(vote.candidate),
            "outdated": present is None or present.id not in names,
            "fate": fate(vote, self.releases.state),
            **({"own": own} if person else {}),
        }

    def _barred(self, vote: Vote, person: str) -> Refused | None:
        """Why the person's present key cannot vote; ``None`` = it can."""
        voter = self.directory.state.get(person)
        if voter is None or voter.barred_vote != vote.number:
            return None
        return Refused(
            "an organizer has renewed this key during the vote, so it can only vote in later ones",
            reason_code="key_renewed",
        )

    async def prepare(self, person: str, message: m.PrepareBallot) -> m.BallotPrepared:
        """Checks that a ballot would count, before two answers are generated for it. Raises :class:`Refused`."""
        vote = (await self.votes.fresh()).find(0)
        if obstacle := vote.obstacle(person, message.question) or self._barred(vote, person):
            raise obstacle
        question, prompt, passages, context = message.question, b"", tuple[str, ...](), b""
        if not question:
            example = await self._held_out(vote, person)
            value = example.to_json()
            question, prompt = example.turns[-1], json.dumps(value["prompt"]).encode()
            names = "excerpts", "setting", "quotation"
            context = json.dumps({name: value[name] for name in names if name in value}).encode()
            passages = example.passages
        return m.BallotPrepared(
            vote=vote.number,
            candidate=vote.candidate,
            current=vote.current,
            question=question,
            prompt=prompt,
            passages=passages,
            context=context,
        )

    async def _held_out(self, vote: Vote, person: str) -> RatedExample:
        """Draws a held-out example on whose question the person has not voted."""
        pool = [one.id for one in (await self.submissions.fresh()).held_out if one.status == APPROVED]
        start = int(self.effects.draw_key(), 16) % max(len(pool), 1)
        for id in (pool[start:] + pool[:start])[:_DRAWS]:
            text = await self.submissions.text(id)
            if text is None:
                continue
            example = RatedExample.from_bytes(text)
            if not vote.obstacle(person, example.turns[-1]):
                return example
        raise Refused(
            f"there is no {'further ' if pool else ''}test question: ask one of your own",
            reason_code="no_test_question",
        )

    async def cast(self, person: str, message: m.CastBallot) -> dict[str, Any]:
        ballot = Ballot(
            id=message.receipt, person=person, question=message.question, pick=message.pick, candidate=message.candidate
        )
        if barred := self._barred((await self.votes.fresh()).find(message.vote), person):
            raise barred
        outcome = await self.votes.act(lambda votes: votes.cast(message.vote, ballot))
        await self.releases.fresh()
        return outcome | {"tally": self._tally(self.votes.state.find(message.vote), person)}
