"""Blind votes between a candidate and the current release: who may vote, which ballots count, and when a vote is decided."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Any

from dcnr.community.people import sequential, trainings
from dcnr.community.people.actions import Decision, Overtaken
from dcnr.community.people.log import Entry, LogState
from dcnr.community.people.trainings import ACTIVE, CANCELED, OPENED, Training
from dcnr.errors import Refused, UnknownName, UsageError
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes

if TYPE_CHECKING:  # `dcnr --help` imports this module.
    from dcnr.protocol.session.release import Release

QUOTA, QUOTA_MOST = 20, 100
"""Default and largest number of ballots per person."""
OPEN, WON, LOST, CLOSED = "open", "won", "lost", "closed"
SIDES, TIE = ("a", "b"), "tie"


def weights_sha256(release: Release) -> str:
    """The hash by which a candidate is recognized under another name."""
    return sha256_of(json_bytes({vnode: one.sha256 for vnode, one in release.weights.items()}))


@dataclass(frozen=True, slots=True, kw_only=True)
class Ballot:
    id: str
    """The receipt, which the voter gets before choosing."""
    person: str
    question: str
    """Hash of the question."""
    pick: str
    """The answer that the voter has preferred: ``a``, ``b`` or ``tie``."""
    candidate: str
    """The side on which the candidate's answer was."""

    @property
    def prefers(self) -> str:
        return TIE if self.pick == TIE else "candidate" if self.pick == self.candidate else "current"


@dataclass(slots=True, kw_only=True)
class Vote:
    """One vote. Its rules are fixed when it is opened."""

    number: int
    candidate: str
    """Id of the release that is to replace ``current``."""
    weights: str
    """The :func:`weights_sha256` of the candidate."""
    current: str
    electorate: frozenset[str]
    quota: int
    alpha: float
    opened_unix_s: float
    dataset: str = ""
    """Id of the dataset on which the candidate was trained; '' = it is not known."""
    outcome: str = OPEN
    closed_by: str = ""
    """Id of the organizer who has closed the vote; '' = none has."""
    ballots: dict[str, Ballot] = field(default_factory=dict)
    questions: dict[str, dict[str, Ballot]] = field(default_factory=dict)
    """Each voter's ballots by question, in the order of the voters' first ballots."""
    counts: Counter[str] = field(default_factory=Counter)
    """Number of ballots by :attr:`Ballot.prefers`."""

    @property
    def quorum(self) -> int:
        """Number of people who must have cast a ballot: more than half of the electorate."""
        return len(self.electorate) // 2 + 1

    @property
    def ballots_left(self) -> int:
        return self.quota * len(self.electorate) - len(self.ballots)

    def left_for(self, person: str) -> int:
        return self.quota - len(self.questions.get(person, ())) if person in self.electorate else 0

    def obstacle(self, person: str, question: str = "") -> Refused | None:
        """Why a person cannot cast a ballot on this question; ``None`` = it would count."""
        if self.outcome != OPEN:
            return Refused("this vote has ended", reason_code="vote_closed")
        if person not in self.electorate:
            message = "only the people who had been added when this vote was opened can take part"
            return Refused(message, reason_code="not_in_electorate")
        if not self.left_for(person):
            return Refused(f"you have cast all of your {self.quota} ballots", reason_code="no_ballots_left")
        if question in self.questions.get(person, ()):
            return Refused("you have voted on this question: ask another one", reason_code="question_used")
        return None

    def count(self, ballot: Ballot) -> None:
        """Counts a ballot if it is valid, and ends the vote if that decides it."""
        if ballot.id in self.ballots or self.obstacle(ballot.person, ballot.question):
            return
        self.ballots[ballot.id] = ballot
        self.questions.setdefault(ballot.person, {})[ballot.question] = ballot
        self.counts[ballot.prefers] += 1
        wins, losses = self.counts["candidate"], self.counts["current"]
        quorate = len(self.questions) >= self.quorum
        if quorate and sequential.is_better(wins, losses, self.alpha):
            self.outcome = WON
        elif (quorate and sequential.is_better(losses, wins, self.alpha)) or not sequential.is_better(
            wins + self.ballots_left, losses, self.alpha
        ):
            self.outcome = LOST

    def summary(self) -> dict[str, Any]:
        """Returns the tally as JSON. ``needed``: the fewest further ballots with which the candidate can win."""
        wins, losses = self.counts["candidate"], self.counts["current"]
        needed = sequential.wins_needed(wins, losses, self.alpha, self.ballots_left)
        return {
            "vote": self.number,
            "outcome": self.outcome,
            "opened_unix_s": self.opened_unix_s,
            "electorate": len(self.electorate),
            "quota": self.quota,
            "quorum": self.quorum,
            "voters": len(self.questions),
            "alpha": self.alpha,
            "for_candidate": wins,
            "for_current": losses,
            "ties": self.counts[TIE],
            "share": wins / (wins + losses) if wins + losses else None,
            "interval": list(sequential.interval(wins, losses, self.alpha)),
            "needed": max(needed, self.quorum - len(self.questions)) if self.outcome == OPEN else 0,
            "ballots_left": self.ballots_left,
        }

    def published(self, person: str = "") -> list[dict[str, Any]]:
        """Returns all ballots in their order, from which anybody can repeat the count, or one person's. Voters have numbers for names."""
        voters = {person: number for number, person in enumerate(self.questions, 1)}
        return [
            {"receipt": one.id, "voter": voters[one.person], "pick": one.pick, "candidate": one.candidate}
            for one in (self.questions.get(person, {}) if person else self.ballots).values()
        ]


def describe(summary: dict[str, Any]) -> str:
    """Puts a :meth:`Vote.summary` in one sentence."""
    low, high = summary["interval"]
    share = "" if summary["share"] is None else f", a share of {summary['share']:.0%} (likely {low:.0%} to {high:.0%})"
    return (
        f"{summary['outcome']}: {summary['for_candidate']} ballots for the candidate, {summary['for_current']} against and "
        f"{summary['ties']} tied{share}; {summary['voters']} of {summary['electorate']} people voted"
    )


class Votes(LogState):
    """All votes, of which at most the newest is open, and the training requests that lead to them."""

    folder = "votes"

    def __init__(self) -> None:
        super().__init__()
        self.all: list[Vote] = []
        self.trainings: list[Training] = []

    @property
    def running(self) -> Vote | None:
        return self.all[-1] if self.all and self.all[-1].outcome == OPEN else None

    @property
    def training(self) -> Training | None:
        """The active training request."""
        return self.trainings[-1] if self.trainings and self.trainings[-1].outcome == ACTIVE else None

    def find(self, number: int) -> Vote:
        """Finds a vote by its number; 0 = the newest. Raises :class:`UnknownName`."""
        if not self.all or not 0 <= number <= len(self.all):
            raise UnknownName(f"there is no vote {number or 'yet'}: `dcnr vote open CANDIDATE` opens one")
        return self.all[number - 1]

    def about(self, candidate: str) -> Vote | None:
        """The vote on the release with this id."""
        return next((vote for vote in self.all if vote.candidate == candidate), None)

    # --- decisions ------------------------------------------------------------------------------------------

    def check_opening(self, electorate: Sequence[str], quota: int) -> None:
        """Raises :class:`Refused` or :class:`UsageError` unless a vote with these rules can be opened, whatever its candidate."""
        self._check_none_open()
        if not electorate:
            raise Refused(
                "nobody could vote: add people with `dcnr people add NAME`, or confirm those who wait",
                reason_code="no_voters",
            )
        least = -(-sequential.wins_needed(0, 0, sequential.ALPHA, QUOTA_MOST) // len(electorate))
        if not least <= quota <= QUOTA_MOST:
            raise UsageError(
                f"ballots must be from {least}, with which an electorate of {len(electorate)} can decide, to {QUOTA_MOST}; found {quota}",
                argument="ballots",
            )

    def _check_none_open(self) -> None:
        if (running := self.running) is not None:
            raise Refused(
                f"vote {running.number} is still open: wait for its result, or end it with `dcnr vote close`",
                reason_code="vote_is_open",
            )

    def train(self, id: str, name: str, base: str, organizer: str, unix_s: float, home_links: bool = False) -> Entry:
        """Records a training request. Raises :class:`Refused` while another one is active, or a vote is open."""
        trainings.check_none_active(self.trainings)
        self._check_none_open()
        number = len(self.trainings) + 1
        request = Training(
            number=number, id=id, name=name, base=base, organizer=organizer, unix_s=unix_s, home_links=home_links
        )
        return request.change(**asdict(request))

    def cancel(self, number: int, organizer: str = "", seen: str = "") -> Decision:
        """Cancels a training request, or closes the vote that it has opened. ``seen``: the request's outcome as the organizer saw it."""
        training = trainings.find(self.trainings, number)
        if seen and training.outcome not in (seen, CANCELED):
            return Overtaken(by="vote_opened" if training.vote else "training_failed")
        return self.close(training.vote, organizer) if training.vote else trainings.cancel(training)

    def open(
        self,
        candidate: Release,
        current: Release,
        electorate: Sequence[str],
        quota: int,
        unix_s: float,
        training: int = 0,
    ) -> Entry | None:
        """Opens a vote. ``training``: the number of the request for which that is done, and only while it is active."""
        if training and trainings.find(self.trainings, training).outcome != ACTIVE:
            return None
        if self.running is not None and (self.running.candidate, self.running.quota) == (candidate.id, quota):
            return None
        self.check_opening(electorate, quota)
        if (weights := weights_sha256(candidate)) == weights_sha256(current):
            raise Refused(f"{candidate.name!r} has the weights of the current release")
        if (earlier := next((vote for vote in self.all if vote.weights == weights), None)) is not None:
            raise Refused(
                f"a candidate gets one vote, and the weights of {candidate.name!r} had vote {earlier.number} ({earlier.outcome})"
            )
        active = self.training
        is_requested = active is not None and (training or active.session == candidate.origin.get("session"))
        return ({"training": len(self.trainings)} if is_requested else {}) | {
            "do": "open",
            "candidate": candidate.id,
            "dataset": candidate.dataset,
            "weights": weights,
            "current": current.id,
            "electorate": sorted(electorate),
            "quota": quota,
            "alpha": sequential.ALPHA,
            "unix_s": unix_s,
        }

    def cast(self, number: int, ballot: Ballot) -> Decision:
        vote = self.find(number)
        if vote.ballots.get(ballot.id) == ballot:
            return None
        if ballot.id in vote.ballots:
            return Overtaken(by="first_pick")
        if vote.outcome != OPEN:
            return Overtaken(by="vote_ended")
        if ballot.pick not in (*SIDES, TIE) or ballot.candidate not in SIDES:
            raise UsageError(f"expected a ballot that picks a, b or tie, found {ballot.pick[:20]!r}")
        if obstacle := vote.obstacle(ballot.person, ballot.question):
            raise obstacle
        return {"do": "ballot", "vote": vote.number, "ballot": asdict(ballot)}

    def close(self, number: int = 0, organizer: str = "") -> Decision:
        """Closes the vote with this number, unless its ballots have decided it; 0 = the newest."""
        vote = self.find(number)
        if vote.outcome == OPEN:
            return {"do": "close", "vote": vote.number, "by_organizer": organizer}
        return None if vote.outcome == CLOSED else Overtaken(by="vote_decided")

    def rows(self) -> Iterator[Entry]:
        for vote in self.all:
            names = "candidate", "dataset", "weights", "current", "quota", "alpha"
            rules = {name: getattr(vote, name) for name in names}
            yield {"do": "open", "electorate": sorted(vote.electorate, key=str), "unix_s": vote.opened_unix_s} | rules
            yield from ({"do": "ballot", "vote": vote.number, "ballot": asdict(one)} for one in vote.ballots.values())
            if vote.outcome == CLOSED:
                yield {"do": "close", "vote": vote.number, "by_organizer": vote.closed_by}
        yield from (training.change(**asdict(training)) for training in self.trainings)

    def _apply(self, entry: Entry) -> None:
        match entry["do"]:
            case "open" if self.running is None:
                vote = Vote(
                    number=len(self.all) + 1,
                    candidate=entry["candidate"],
                    weights=entry["weights"],
                    current=entry["current"],
                    electorate=frozenset(entry["electorate"]),
                    quota=int(entry["quota"]),
                    alpha=float(entry["alpha"]),
                    opened_unix_s=float(entry["unix_s"]),
                    dataset=entry.get("dataset", ""),
                )
                self.all.append(vote)
                if "training" in entry:
                    trainings.apply(
                        self.trainings, {"number": entry["training"], "outcome": OPENED, "vote": vote.number}
                    )
            case "training":
                trainings.apply(self.trainings, entry)
            case "ballot":
                self.all[entry["vote"] - 1].count(Ballot(**entry["ballot"]))
            case "close" if self.running is not None and self.running.number == entry["vote"]:
                self.running.closed_by = entry.get("by_organizer", "")
                self.running.outcome = CLOSED
