"""Which ballots count, and how often a vote is wrong."""

import random
from dataclasses import replace
from math import comb

import pytest

from dcnr.community.people import sequential
from dcnr.community.people.actions import Overtaken
from dcnr.community.people.votes import CLOSED, LOST, OPEN, WON, Ballot, Votes
from dcnr.errors import Refused, UsageError
from dcnr.model.graph import json_bytes
from dcnr.protocol.session.release import Release, WeightsObject

TEN = [f"person-{n}" for n in range(10)]


def release(name, weights=None):
    stored = {"v": WeightsObject(sha256=(weights or name).encode().hex().ljust(64, "0"), size_bytes=1)}
    return Release(name=name, network="0" * 64, network_name="m", weights=stored)


def opened(electorate=TEN, quota=20):
    votes = Votes()
    votes.take(json_bytes(votes.open(release("new"), release("old"), electorate, quota, 0.0)))
    return votes


def ballot(person, number, pick="a"):
    return Ballot(id=f"{person}/{number}", person=person, question=str(number), pick=pick, candidate="a")


def cast(votes, *arguments):
    votes.take(json_bytes(votes.cast(1, ballot(*arguments))))
    return votes.all[0].outcome


def share_of_wins(preference, ties, runs):
    """Ten people with 20 ballots each, in any order. The result is looked at after every ballot."""
    draw, empty, wins = random.Random(0), opened().all[0], 0
    turns = [(person, number) for person in TEN for number in range(20)]
    for _ in range(runs):
        vote = replace(empty, ballots={}, questions={}, counts=empty.counts.copy())
        draw.shuffle(turns)
        for turn in turns:
            vote.count(ballot(*turn, "tie" if draw.random() < ties else "a" if draw.random() < preference else "b"))
            if vote.outcome != OPEN:
                break
        assert vote.outcome != OPEN
        wins += vote.outcome == WON
    return wins / runs


@pytest.mark.trial
@pytest.mark.parametrize(
    ("preference", "ties", "least", "most"),
    [(0.5, 0, 0.001, 0.05), (0.7, 0, 0.9, 1), (0.5, 0.3, 0.001, 0.05), (0.7, 0.3, 0.9, 1)],
)
def test_simulated_votes_rarely_choose_an_equal_model_and_mostly_a_better_one(preference, ties, least, most):
    assert least <= share_of_wins(preference, ties, 1000) <= most


def test_the_test_is_the_exact_mixture_and_agrees_with_the_interval():
    for wins in range(60):
        for losses in range(60):
            total = wins + losses
            better = wins > losses and 2**total >= 20 * (total + 1) * comb(total, wins)
            low, high = sequential.interval(wins, losses, 0.05)
            assert sequential.is_better(wins, losses, 0.05) == better == (low >= 0.5)
            assert low <= (wins / total if total else 0.5) <= high


def test_a_win_waits_for_more_than_half_of_the_people():
    votes = opened()
    assert votes.all[0].summary()["needed"] == 8
    assert {cast(votes, person, n) for person in TEN[:5] for n in range(4)} == {OPEN}
    assert votes.all[0].summary()["needed"] == 1
    assert cast(votes, TEN[5], 0, "b") == WON


def test_a_vote_is_lost_once_it_cannot_be_won():
    votes = opened(["ana"], 8)
    assert cast(votes, "ana", 0, "tie") == LOST


@pytest.mark.parametrize(
    ("invalid", "reason"),
    [
        (ballot("late", 0), "had been added when this vote was opened"),
        (ballot(TEN[0], 20), "all of your 20 ballots"),
        (replace(ballot(TEN[1], 0), id="other"), "voted on this question"),
    ],
)
def test_an_invalid_ballot_is_refused_and_would_not_count_in_the_log(invalid, reason):
    votes = opened()
    for person, number in [(TEN[1], 0), *((TEN[0], n) for n in range(20))]:
        cast(votes, person, number)
    with pytest.raises(Refused, match=reason):
        votes.cast(1, invalid)
    fields = {name: getattr(invalid, name) for name in ("id", "person", "question", "pick", "candidate")}
    votes.take(json_bytes({"do": "ballot", "vote": 1, "ballot": fields}))
    assert len(votes.all[0].published()) == 21


def test_a_repeated_ballot_counts_once_with_its_first_pick():
    votes = opened()
    cast(votes, TEN[3], 0, "b")
    assert votes.cast(1, ballot(TEN[3], 0, "b")) is None
    assert votes.cast(1, ballot(TEN[3], 0, "a")) == Overtaken(by="first_pick")
    assert votes.all[0].published() == [{"receipt": "person-3/0", "voter": 1, "pick": "b", "candidate": "a"}]


def test_a_candidate_gets_one_vote_under_any_name():
    votes = opened()
    assert votes.open(release("new"), release("old"), TEN, 20, 1.0) is None
    with pytest.raises(Refused, match="still open"):
        votes.open(release("other"), release("old"), TEN, 20, 1.0)
    votes.take(json_bytes(votes.close()))
    assert votes.all[0].outcome == CLOSED
    with pytest.raises(Refused, match="gets one vote"):
        votes.open(release("renamed", "new"), release("old"), TEN, 20, 1.0)
    with pytest.raises(UsageError, match="from 4"):
        votes.open(release("other"), release("old"), TEN[:2], 3, 1.0)
