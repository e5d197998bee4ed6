"""Chooses the replica for a completion: waits for one that may serve it and has room, and backs off from those that have failed."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.client.completion import Completion
from dcnr.client.replicas import ReplicaTracker
from dcnr.client.routing import Router, identity
from dcnr.compute.inference.validation import too_long
from dcnr.errors import DCNRError, NoCapacity, NotInThisVersion, Unavailable, Unreachable
from dcnr.ids import PeerId
from dcnr.model.requests import CONSTRAINTS
from dcnr.protocol import messages as m

_LONG_TOKENS = 512
"""Room for a completion that suffices for routing. ``max_tokens`` is often the longest context, which a split for speed may not have."""
_ATTEMPTS = 8
"""A request fails after this many replicas in a row have made no progress with it: it may be the cause."""
_LOADING_PATIENCE_S = 3600.0
"""Time for which a patient request waits for news of a loading replica. News comes with each tenth of a download: 500 MB at 1.1 Mbit/s."""
_TURN_PATIENCE_S = 3 * 3600.0
"""Time for which a request waits for its model's turn. A session first finishes up to three steps and their audits, and each can take
half an hour on a laptop."""
_TRUSTED_PNODE = "A trusted PNode (`dcnr invite --trusted`)"
_REMEDIES = {
    "no_trusted_machine": _TRUSTED_PNODE,
    "no_own_machine": f"{_TRUSTED_PNODE} or one of your own machines",
    "closed_questions": f"{_TRUSTED_PNODE}, one of your own machines, or opening your questions to those of members",
}
"""What would help a request that no replica may read, by its reason code."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Backoff:
    """The backoff state of a replica that has failed."""

    count: int
    """Consecutive failures of a replica, which set the length of its backoff. Requests that were lost together count as one."""
    at: float
    until: float
    """Loop time until which the replica gets no requests."""


class ReplicaChooser:
    """Chooses among the replicas of the model ``target``. ``batch_job``: all of them are to stay equally busy."""

    def __init__(self, replicas: ReplicaTracker, limits: Limits, target: str, *, batch_job: bool) -> None:
        self._replicas, self._limits, self._target, self._batch_job = replicas, limits, target, batch_job
        self.router = Router()
        self._failures: dict[tuple[PeerId, str], _Backoff] = {}
        """Backoff state of each model replica that has failed this client's requests, by PNode and weights."""

    async def choose(self, completion: Completion) -> m.Replica | None:
        """Waits for a ready replica with room, and returns the best one; ``None`` = the completion has filled the context of all. Raises
        :class:`Unavailable` with the reason if that takes too long, and :class:`UsageError` if none has room for the prompt."""
        request = completion.request
        least_room = len(request.prompt) + min(request.max_tokens, len(completion.given) + 1)
        while True:
            if (await self._replicas.model()).tokenizer != completion.tokenizer:
                raise Unavailable(
                    f"{self._target!r} has become a model for which these tokens mean another text: ask again",
                    reason_code="model_changed",
                )
            now = asyncio.get_running_loop().time()
            self._replicas.announce(completion.params.privacy)
            self.router.retain(self._replicas.ready)
            allowed = self._allowed(completion)
            if 0 < max(map(completion.room, allowed), default=0) < least_room:
                if not completion.given:
                    raise too_long(len(request.prompt), max(replica.context for replica in allowed))
                return None
            ready = self._ready(allowed, completion, least_room)
            rested = [replica for replica in ready if self._backoff_until(replica) <= now]
            if available := rested or [replica for replica in ready if self._retry_at(replica) <= now]:
                return self._best(available, completion, now)
            if ready and isinstance(completion.lost, NoCapacity) and not completion.given:
                raise completion.lost
            moved_at = self._replicas.moved_at_for(completion.params.privacy)
            left_s = max(completion.heard_at, moved_at) + self._patience_s(completion, allowed) - now
            if left_s <= 0:
                raise self._unserved(completion)
            backoffs_s = [self._retry_at(replica) - now for replica in ready]
            await self._replicas.changed(min([left_s, *backoffs_s]))

    def _unserved(self, completion: Completion) -> Unavailable:
        """The error of a request that has waited in vain for a replica."""
        replicas, privacy = self._replicas, completion.params.privacy
        why = replicas.why_unserved(privacy) or replicas.last_reason
        code = replicas.unserved_code(privacy)
        if code == "no_machine":
            why = why or str(completion.lost or "the PNodes do not finish loading the model")
            return Unavailable(f"no replica serves {self._target!r}: {why}", reason_code=code)
        why = why or "none has loaded it"
        if completion.params.has_logprobs:
            why += ". No audit covers logprobs"
            code = "no_own_machine" if privacy.person else "no_trusted_machine"
        return Unavailable(
            f"no machine that may read this request serves {self._target!r}: {why}. {_REMEDIES[code]} would help",
            reason_code=code,
        )

    def record_success(self, replica: m.Replica) -> None:
        self._failures.pop(identity(replica), None)

    def record_failure(self, replica: m.Replica, completion: Completion, error: DCNRError, asked_at: float) -> None:
        """Backs off from a replica. Repeated failures are reported: the orchestrator cannot see that this client does not reach a PNode."""
        limits, now = self._limits, asyncio.get_running_loop().time()
        completion.lost = error
        # A replica that reloads has not seen the request, so its refusals only count if they go on for too long.
        if error.reason_code != "not_serving" or now - completion.heard_at > limits.client_patience_s:
            completion.attempts += 1
        if completion.attempts >= _ATTEMPTS:
            raise error
        before = self._failures.get(identity(replica))
        if before is not None and asked_at <= before.at:
            return
        known = set(map(identity, self._replicas.ready))
        for key, backoff in list(self._failures.items()):
            if key not in known and backoff.until <= now:
                del self._failures[key]
        count = 1 if before is None else before.count + 1
        pause_s = min(limits.redial_most_s * 2.0 ** (count - 1), limits.serving_retry_s)
        self._failures[identity(replica)] = _Backoff(count=count, at=now, until=now + pause_s)
        if count > 1 and not isinstance(error, NoCapacity):
            self._replicas.avoid(replica.peer, unreachable=isinstance(error, Unreachable))

    def _allowed(self, completion: Completion) -> list[m.Replica]:
        """The ready and loading replicas that may get a request. Raises the reason if waiting for one would not help."""
        known = self._replicas.readable(completion.params.privacy)
        allowed = [replica for replica in known if not _obstacle(replica, completion)]
        if rejection := completion.rejection:
            allowed = [replica for replica in allowed if identity(replica) != rejection.replica]
            disproved = len(completion.given) > rejection.after_tokens
            if not disproved and not any(replica.state == "ready" for replica in allowed):
                raise rejection.error
        elif known and not allowed:  # The orchestrator adds a trusted replica by itself, if it can.
            raise Unavailable(
                f"only untrusted PNodes serve {self._target!r} now, and {_obstacle(known[0], completion)}",
                reason_code="no_trusted_machine",
            )
        return allowed

    def _ready(self, allowed: Sequence[m.Replica], completion: Completion, least_room: int) -> list[m.Replica]:
        """The replicas that can continue a completion now. Raises :class:`NotInThisVersion` if all lack a feature that it needs."""
        with_room = (replica for replica in allowed if completion.room(replica) >= least_room)
        ready = [replica for replica in with_room if replica.state == "ready" and not self._replicas.excludes(replica)]
        return _with_constraints(ready) if completion.request.constraint else ready

    def _best(self, available: list[m.Replica], completion: Completion, now: float) -> m.Replica:
        """Routes a request among the replicas that continue it with the same tokens and have room for a long response, if there are such."""
        request = completion.remaining()
        wanted_room = len(completion.request.prompt) + min(request.max_tokens, request.given + _LONG_TOKENS)
        alike = [replica for replica in available if replica.serving_class == completion.serving_class] or available
        fitting = [replica for replica in alike if completion.room(replica) >= wanted_room] or alike
        fitting = [replica for replica in fitting if replica.peer == completion.params.follows] or fitting
        if self._batch_job:  # All replicas stay equally busy, so that the faster ones get more requests.
            return min(fitting, key=self.router.open_requests)
        return self.router.choose(fitting, request, now, self._replicas.updated_at)

    def _patience_s(self, completion: Completion, allowed: Sequence[m.Replica]) -> float:
        """The time without progress for which a request waits for a replica."""
        if self._replicas.too_large and completion.lost is None:
            return 0.0
        if self._replicas.queued:
            return _TURN_PATIENCE_S
        loading = [replica for replica in allowed if replica.state == "loading"]
        if loading and completion.params.patient:
            return _LOADING_PATIENCE_S
        if any(replica.progress >= 1 and not replica.audited for replica in loading):
            # The replica has its weights, but its memory is only free after responses under way.
            return self._limits.response_finish_s + self._limits.client_patience_s
        return self._limits.client_patience_s

    def _backoff_until(self, replica: m.Replica) -> float:
        failure = self._failures.get(identity(replica))
        return 0.0 if failure is None else failure.until

    def _retry_at(self, replica: m.Replica) -> float:
        """The loop time from which a replica gets a request that no other one can take. A long backoff would outlast its cause."""
        failure = self._failures.get(identity(replica))
        return 0.0 if failure is None else min(failure.until, failure.at + self._limits.response_silence_s)


def _obstacle(replica: m.Replica, completion: Completion) -> str:
    """Why a request must not go to a replica because that is untrusted, or ''."""
    if not completion.needs_validation(replica):
        return ""
    why = completion.unchecked.get(identity(replica), replica.unaudited)
    return f"their response cannot be validated: {why}" if why else ""


def _with_constraints(replicas: Sequence[m.Replica]) -> list[m.Replica]:
    """The replicas that support this version's constraints. Raises :class:`NotInThisVersion` if none does."""
    capable = [replica for replica in replicas if CONSTRAINTS in replica.features]
    if replicas and not capable:
        raise NotInThisVersion("structured output or logit_bias: the PNodes that serve this model are too old for it")
    return capable
