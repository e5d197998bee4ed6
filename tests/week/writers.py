"""People who submit, join and vote without a pause, until their server stops answering."""

import http.client
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import count, cycle

from tests.waiting import until
from tests.week.person import Person
from tests.week.texts import BALLOT_QUESTIONS

SUBMISSION, JOIN, BALLOT = KINDS = "submission", "join", "ballot"
PEOPLE = "Ana", "Ben"
"""Each has a thread for each kind of write."""
PATIENCE_S = 30
"""Time after which a request to the dead server is given up."""


def submit(person, question):
    return person.call("submissions", examples=[{"prompt": [{"role": "user", "content": question}], "chosen": "Yes."}])


@dataclass(slots=True, kw_only=True)
class Writes:
    """The writes of one kind. Each is known by its subject: a submission's question, a person's name, or a ballot's receipt."""

    acknowledged: dict[str, dict] = field(default_factory=dict)
    """The replies with status 200 and without ``single_copy``, by subject."""
    single_copy: list[str] = field(default_factory=list)
    unanswered: list[str] = field(default_factory=list)


class Writers:
    """``keys``: the personal keys by name. ``secret``: that of a join link. A vote must be open."""

    def __init__(self, club, keys, secret):
        self._club, self._keys, self._secret = club, keys, secret
        self._jobs, self._threads = [], []
        self.writes = {kind: Writes() for kind in KINDS}

    def prepare(self, patience_s):
        """Draws the pairs of answers, which takes much longer than a ballot."""
        for name in PEOPLE:
            voter, receipts = Person(self._club, self._keys[name], patience_s), []
            for question in BALLOT_QUESTIONS:
                [pair] = voter.stream("/api/v1/vote/pair", question=question)
                receipts.append(pair["receipt"])
            person = Person(self._club, self._keys[name], PATIENCE_S)
            self._jobs += [
                (SUBMISSION, partial(submit, person), map(f"Question {{}} of {name}?".format, count())),
                (JOIN, self._join, map(f"Guest {{}} of {name}".format, count())),
                # After the last pair, the ballots are repeated, as a page does when a reply is lost.
                (BALLOT, partial(self._cast, person), cycle(receipts)),
            ]

    def start(self):
        pool = ThreadPoolExecutor(len(self._jobs))
        self._threads = [pool.submit(self._keep_writing, *job) for job in self._jobs]
        pool.shutdown(wait=False)

    def await_acknowledged(self, least):
        """Waits until each kind has so many acknowledged writes, while all threads go on."""

        def is_reached():
            for thread in self._threads:
                assert not thread.done(), f"a request has failed while the server ran: {thread.result()!r}"
            return all(len(writes.acknowledged) >= least for writes in self.writes.values())

        until(is_reached)

    def finish(self):
        """Waits until each thread has given up its last request."""
        for thread in self._threads:
            thread.result()

    def _keep_writing(self, kind, write, subjects):
        """Returns the error with which the server has stopped answering."""
        writes = self.writes[kind]
        while True:
            subject = next(subjects)
            try:
                reply = write(subject)
            except (OSError, http.client.HTTPException) as error:
                writes.unanswered.append(subject)
                return error
            if reply.get("single_copy"):
                writes.single_copy.append(subject)
            else:
                writes.acknowledged[subject] = reply

    def _join(self, name):
        return Person(self._club, "", PATIENCE_S).call("join", secret=self._secret, name=name)

    def _cast(self, person, receipt):
        return person.call("vote/ballot", receipt=receipt, pick="tie")
