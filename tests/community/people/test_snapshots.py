"""A state that is restored from its rows equals the replay of its log.

``python -m tests.community.people.test_snapshots`` renews the stored logs and snapshots.
"""

import json
import lzma
import random
import re
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass, replace
from pathlib import Path

import pytest

from dcnr.community.people import (
    erasure,
    joining,
    labels,
    machines,
    moderation,
    organizers,
    reviews,
    standing,
    trainings,
    versions,
)
from dcnr.community.people.actions import Overtaken
from dcnr.community.people.directory import Directory, JoinLink, Person, key_sha256
from dcnr.community.people.log import SNAPSHOT_FORMAT
from dcnr.community.people.submission import Submission
from dcnr.community.people.submissions import Submissions, Version, authored
from dcnr.community.people.trainings import Training
from dcnr.community.people.votes import Ballot, Vote, Votes
from dcnr.errors import DCNRError
from dcnr.model.graph import json_bytes
from tests.community.people.test_votes import release

STORED = Path(__file__).with_name("snapshots.json.xz")
NAMES = ("zoe", "ada", "bo", "cy")
CACHES = {"_unsettled", "_cursors", "unread"}
REBINDINGS = {"changes": [["a", "b"]], "references": {"passages": ["b"]}}, {"changes": [], "references": None}


def about_people(state, rng):
    name, key = rng.choice(NAMES), key_sha256(str(rng.random()))
    secret = str(state.position // 20)
    digest = key_sha256(secret)
    entry = rng.choice(
        [
            lambda: state.add(name, key, rng.random()),
            lambda: joining.create(state, digest, 3, 1, 0),
            *[lambda: joining.join(state, secret, name, key, rng.random())] * 3,
            lambda: joining.confirm(state, name),
            lambda: standing.unconfirm(state.find(name)),
            lambda: joining.revoke(state, joining.find(state, digest[:8]).id, people=rng.random() < 0.5),
            *[lambda: state.renew(name, key, rng.randrange(2))] * 2,
            lambda: organizers.appoint(state, name, organizer=rng.random() < 0.7),
            lambda: state.remove(state.find(name).id),
            lambda: state.advance_erasure(
                rng.choice(["", *state.removed]), rng.choice(["requested", "begun", "erased"])
            ),
            lambda: state.tie(name, key),
            lambda: machines.lend(state, state.find(name), key),
            lambda: machines.arrive(state, key, rng.choice(list(state.lendings))) if state.lendings else None,
            lambda: machines.propose(state, secret, name),
            lambda: state.open_questions(state.find(name), rng.random() < 0.7),
            lambda: state.consent(state.by_name(name) or state.owner, rng.random() < 0.5),
            lambda: state.announce(key, rng.random() < 0.5),
            lambda: state.announce_server(name, key),
        ]
    )()
    actor = organizers.Actor(organizer=rng.choice(["", *state.people]), is_producer=True)
    return organizers.attributed(state, entry, actor, rng.random()) if rng.random() < 0.5 else entry


def about_submissions(state, rng):
    name, id, other = rng.choice(NAMES), *(str(rng.randrange(40)) for _ in range(2))
    version, document = state.next_version(state.position), f"document-{id}"
    id = rng.choice([id, id, document])
    lineage = rng.choice(["", *state.documents])
    kinds = {other: "correction", other + "0": "unanswered"}
    entry = rng.choice(
        [
            lambda: state.require(rng.randrange(4), state.position),
            lambda: state.submit(name, {other: True, other + "0": False}, rng.random(), {other: id}, kinds),
            lambda: versions.add(state, document, rng.choice([name, ""]), {"name": name}, {"unix_s": 1}),
            lambda: versions.add(
                state,
                document,
                rng.choice([name, ""]),
                {"name": name},
                {"unix_s": 1, "by_organizer": name},
                state.documents.get(lineage),
            ),
            lambda: versions.restore(state, moderation.find(state, document), {}),
            lambda: versions.retire(
                state, moderation.find(state, lineage), {}, rng.choice([None, *state.documents.values()])
            ),
            lambda: state.history.count_to(state.history.hour + 1),
            lambda: {"do": "hour", "hour": state.history.hour + 0.5, "expired": [*state.history.deadlines][:1]},
            lambda: {"do": "rebind", "corrections": {other: rng.choice(REBINDINGS)}},
            lambda: {"do": "encoder", "id": rng.choice(["", other])},
            lambda: moderation.change_details(state, document, {"corrected_date": rng.choice(["", "2025"])}, {}),
            lambda: reviews.undo(state, name, id, rng.random()),
            lambda: moderation.moderate(
                state, moderation.find(state, id), rng.choice(["remove", "reopen", "delete"]), {}
            ),
            lambda: reviews.reject_as_private(state, name, id, [other], "", rng.random()),
            lambda: state.deliver(name, {f"queued-{id}": (other, True)}, rng.random()),
            lambda: state.retract(name, f"queued-{id}"),
            *[lambda: reviews.review(state, name, id, rng.random() < 0.7)] * 6,
            lambda: state.withdraw([id]),
            lambda: erasure.seal(state, name),
            lambda: state.empty(name, rng.random()),
            lambda: state.freeze(id, version, state.position, [], []),
            lambda: state.freeze(
                id, len(state.versions) + 1, state.position, [*state.by_id][::-2], [other], [document]
            ),
        ]
    )()
    if isinstance(entry, Overtaken):
        return None
    return authored(entry, Person(id=name, name=name, unconfirmed=name == "zoe"))


def about_votes(state, rng):
    if state.running is None:
        number, name = len(state.trainings), str(state.position)
        candidate = replace(release(name), dataset=name)
        return rng.choice(
            [
                lambda: state.train(name, name, "old", "ada", rng.random(), home_links=name < "n5"),
                lambda: trainings.bind(trainings.find(state.trainings, number), name),
                lambda: trainings.restart(training := trainings.find(state.trainings, number), training.session),
                lambda: trainings.fail(trainings.find(state.trainings, number), "code", "reason"),
                lambda: state.cancel(number),
                lambda: state.open(candidate, release("old"), NAMES[:3], 6, rng.random(), rng.choice([0, number])),
            ]
        )()
    pick = rng.choices(["a", "b", "tie"], [12, 1, 1])[0]
    ballot = Ballot(
        id=str(rng.random()), person=rng.choice(NAMES), question=str(rng.random()), pick=pick, candidate="a"
    )
    return state.close(0, "ada") if rng.random() < 0.04 else state.cast(0, ballot)


DECISIONS = {Directory: about_people, Submissions: about_submissions, Votes: about_votes}
SEEDS = (*range(11), 16, 17, 29, 115, 131)
"""The later seeds reach rare effects, such as the erasure of a document's name."""


def random_log(kind, seed):
    """The entries of a log. Some have labels, some are of a later version, and some are damaged."""
    rng, state, entries = random.Random(seed), kind(), []
    for step in range(150):
        with suppress(DCNRError):
            decision = DECISIONS[kind](state, rng)
            decided = decision if isinstance(decision, dict) else {"do": "of a later version"}
            entry = json_bytes(labels.concealed(decided, "")[0] if step % 2 and labels.text_in(decided) else decided)
            entries.append(entry[: -1 if step % 37 == 0 else None].decode())
            state.take(entries[-1].encode())
    return entries


def snapshots_of(kind, entries):
    """The rows after every tenth entry and the last one, as text, because the order of their keys counts too."""
    state, snapshots = kind(), []
    for entry in entries:
        state.take(entry.encode())
        if state.position % 10 == 0 or state.position == len(entries):
            snapshots.append([json.dumps(row) for row in state.rows()])
    return snapshots


def actions(logs):
    return {action for entries in logs for entry in entries for action in re.findall(r'"do":"([^"]+)"', entry)}


def shape(value, seen):
    """All that a state's behavior can depend on: values, their order, and which objects (put in ``seen``) are one."""
    if is_dataclass(value):
        if id(value) in seen:
            return list(seen).index(id(value))
        seen[id(value)] = value
        return type(value), [shape(getattr(value, field.name), seen) for field in fields(value)]
    if isinstance(value, dict):
        return [(key, shape(one, seen)) for key, one in value.items() if key not in CACHES]
    if isinstance(value, list | tuple):
        return type(value), [shape(one, seen) for one in value]
    return type(value), value


def restored(state):
    copy = type(state)()
    copy.position = state.position
    for row in json.loads(json.dumps(list(state.rows()))):
        copy.restore(row)
    return copy


@pytest.mark.trial
@pytest.mark.parametrize(
    ("kind", "parts"),
    [(Directory, [Person, JoinLink]), (Submissions, [Submission, Version]), (Votes, [Vote, Ballot, Training])],
)
def test_a_state_that_is_restored_at_any_time_equals_the_replay_in_every_field(kind, parts):
    """If this fails for a new field, let ``rows`` yield it, and let the random log above change it."""
    untouched = {*vars(kind()), *((part, field.name) for part in parts for field in fields(part))} - CACHES
    untouched -= {"erased_at"} if kind is Votes else set()
    for seed in SEEDS:
        replayed, resumed, entries = kind(), kind(), random_log(kind, seed)
        for step, entry in enumerate(entries, 1):
            for state in (replayed, resumed):
                state.take(entry.encode())
            if step % 5 == 0 or step == len(entries):
                resumed, seen = restored(resumed), {}
                assert shape(vars(resumed), {}) == shape(vars(replayed), seen), (seed, step)
                untouched -= {name for name, empty in vars(kind()).items() if getattr(replayed, name) != empty}
                for one in seen.values():
                    for field in fields(one):
                        default = field.default if field.default_factory is MISSING else field.default_factory()
                        if getattr(one, field.name) != default:
                            untouched.discard((type(one), field.name))
    assert not untouched


@pytest.mark.portable
@pytest.mark.parametrize("kind", DECISIONS)
def test_the_snapshot_format_changes_with_the_effect_of_entries(kind):
    """A version whose entries have other effects, or that understands more of them, must ignore older snapshots. If
    this fails, raise ``SNAPSHOT_FORMAT``, and renew the stored file."""
    content = json.loads(lzma.decompress(STORED.read_bytes()))
    logs = content[kind.folder]
    assert content["format"] == SNAPSHOT_FORMAT
    for log in logs:
        assert snapshots_of(kind, log["entries"]) == log["snapshots"]
    assert actions(random_log(kind, seed) for seed in SEEDS) <= actions(log["entries"] for log in logs)


if __name__ == "__main__":
    renewed = {"format": SNAPSHOT_FORMAT}
    for kind in DECISIONS:
        logs = (random_log(kind, seed) for seed in SEEDS)
        renewed[kind.folder] = [{"entries": entries, "snapshots": snapshots_of(kind, entries)} for entries in logs]
    STORED.write_bytes(lzma.compress(json.dumps(renewed).encode()))
