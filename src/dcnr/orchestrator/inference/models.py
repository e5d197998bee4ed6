"""What clients want answers from: a name stands for weights, which change when a release is promoted or a session goes on.

New weights are loaded beside the old ones, which answer until then. While nobody follows a name, nothing is done for it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.errors import DCNRError, UnknownName, UsageError
from dcnr.flow import Flow
from dcnr.ids import PeerId, SessionId
from dcnr.machine import Instant
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replicas import Replica, Served, Weights
from dcnr.protocol import messages as m

Find = Callable[[str, str], Flow[Weights]]
"""Gets a name and a precision, and finds the newest weights. Raises :class:`DCNRError`."""
PRECISIONS = ("fp16", "float32")
_View = tuple[Any, ...]
"""What a client was told, as far as a change matters. It begins with the id of the weights."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Followed:
    """A name, and who follows it."""

    name: str
    precision: str
    served: Served
    next: Served | None = None
    """Newer weights, until a PNode has loaded them."""
    renewed_at: Instant
    followers: dict[int, _View | None] = field(default_factory=dict)
    """Requests, with what they were told last."""


class ServedModels:
    """See the module's docstring."""

    def __init__(self, effects: Effects) -> None:
        self._effects = effects
        self._followed: dict[tuple[str, str], _Followed] = {}
        self._served: dict[str, Served] = {}
        """By id. Several names may mean the same release or checkpoint."""
        self._looking = False
        """Whether the next regular look is due soon."""
        self._coming: set[int] = set()
        """Requests whose weights are being looked for."""

    # --- clients --------------------------------------------------------------------------------------------

    async def follow(self, request: int, message: m.FollowReplicas, find: Find) -> None:
        """Tell a client who answers, now and after every change. Raises the errors of ``find``, and :class:`UsageError`."""
        precision = message.precision or PRECISIONS[0]
        if precision not in PRECISIONS:
            raise UsageError(
                f"precision: expected {' or '.join(PRECISIONS)}, found {precision!r}", argument="precision"
            )
        key = message.target, precision
        if key not in self._followed:
            self._coming.add(request)
            try:
                weights = await find(*key)
            finally:
                there = request in self._coming
                self._coming.discard(request)
            if not there:
                return
            if key not in self._followed:
                self._followed[key] = followed = _Followed(
                    name=message.target, precision=precision, served=self._of(weights), renewed_at=self._effects.now
                )
                self._effects.flows.start(self._renew(followed, find))
        followed = self._followed[key]
        followed.followers[request] = None
        followed.served.avoid(message.avoid)
        if self._looking:
            self.look()
        else:
            self._look_again()

    def gone(self, request: int) -> None:
        """A client has closed its stream."""
        self._coming.discard(request)
        for key, followed in list(self._followed.items()):
            if followed.followers.pop(request, self) is not self and not followed.followers:
                del self._followed[key]
                self._forget_unused(Served.let_go)

    def answers_with(self, release: str) -> bool:
        """Whether clients get answers from the release with this id, or will."""
        found = [served.weights for served in self._served.values()]
        return any(one.released and one.release is not None and one.release.id == release for one in found)

    def served(self, id: str) -> Served | None:
        """What clients get answers from, by the id of its weights."""
        return self._served.get(id)

    def _of(self, weights: Weights) -> Served:
        if weights.id not in self._served:
            self._served[weights.id] = Served(effects=self._effects, weights=weights)
        return self._served[weights.id]

    def _forget_unused(self, leave: Callable[[Served], None]) -> None:
        used = {one for followed in self._followed.values() for one in (followed.served, followed.next)}
        for id, served in list(self._served.items()):
            if served not in used:
                del self._served[id]
                leave(served)

    # --- new weights ----------------------------------------------------------------------------------------

    async def _renew(self, followed: _Followed, find: Find) -> None:
        """Look for newer weights for as long as somebody follows the name."""
        limits = self._effects.limits
        while True:
            await self._effects.pause(limits.serving_poll_s)
            if self._followed.get((followed.name, followed.precision)) is not followed:
                return
            newest = followed.next or followed.served
            rest_s = 0.0 if newest.weights.released or newest.failing else limits.serving_renewal_s
            if self._effects.now - followed.renewed_at < rest_s:
                continue
            try:
                weights = await find(followed.name, followed.precision)
            except UnknownName as error:
                self._end(followed, error)
                return
            except DCNRError:
                continue  # What is there can still be used.
            followed.renewed_at = self._effects.now
            if followed.followers and weights.id != newest.weights.id:
                followed.next = None if weights.id == followed.served.weights.id else self._of(weights)
                self._forget_unused(Served.end)
                self.look()

    def _end(self, followed: _Followed, error: DCNRError) -> None:
        """The name means nothing any more."""
        self._followed.pop((followed.name, followed.precision), None)
        for request in followed.followers:
            self._effects.refuse(request, error)
        self._forget_unused(Served.end)

    # --- what happens ---------------------------------------------------------------------------------------

    def look(self) -> None:
        """Decide again, and tell the clients what has changed. Called after every event that cannot wait for the next regular look."""
        for followed in self._followed.values():
            if followed.next is not None:
                followed.next.awaited = followed.served.load
        for served in list(self._served.values()):
            served.look()
        for followed in self._followed.values():
            coming = followed.next
            # Without room for both, the old weights have to go first, when nobody waits for an answer. They stay if the new ones cannot be
            # loaded for another reason.
            if coming is not None and (
                coming.sufficient or (not coming.replicas and not coming.failing and not followed.served.load)
            ):
                coming.awaited = 0
                followed.served, followed.next = coming, None
                self._forget_unused(Served.end)
            self._tell(followed)

    def _look_again(self) -> None:
        self._looking = bool(self._followed)
        if self._looking:
            self.look()
            self._effects.after(self._effects.limits.heartbeat_interval_s, self._look_again)

    def _tell(self, followed: _Followed) -> None:
        served = followed.served
        known = (self._replica(served, peer, replica) for peer, replica in served.replicas.items())
        replicas = tuple(replica for replica in known if replica.state != "ending")
        reason = (
            ""
            if replicas
            else f"{served.reason or 'another PNode is being looked for'}. It will answer when that has changed"
        )
        distrusted = tuple(self._effects.nodes.distrusted)
        view = served.weights.id, reason, tuple(map(_coarse, replicas)), distrusted
        for request, told in followed.followers.items():
            if told == view:
                continue
            anew = told is None or told[0] != view[0]
            followed.followers[request] = view
            message = _message(followed.name, served.weights, replicas, reason, anew)
            self._effects.respond(request, replace(message, distrusted=distrusted), last=False)

    def _replica(self, served: Served, peer: PeerId, replica: Replica) -> m.Replica:
        node, state = self._effects.nodes[peer], replica.state
        offered = [self._effects.nodes[host].capabilities.features for host in replica.hosts]
        return m.Replica(
            serving=replica.serving,
            peer=peer,
            addresses=node.descriptor.addresses,
            token=replica.token,
            serving_class="" if state is None else state.serving_class,
            state="loading" if state is None else state.state,
            progress=0.0 if state is None else state.progress,
            tokens_per_s=0.0 if state is None else state.tokens_per_s,
            open=0 if state is None else state.open,
            waiting=0 if state is None else state.waiting,
            latency_s=node.latency_s,
            audited=not trusts(self._effects, node),
            features=tuple(name for name in offered[0] if all(name in features for features in offered)),
        )


def _coarse(replica: m.Replica) -> _View:
    """What a client must know at once. Numbers of answers change all the time."""
    return (
        replica.peer,
        replica.addresses,
        replica.serving_class,
        replica.state,
        int(20 * replica.progress),
        replica.waiting > 0,
    )


def _message(name: str, weights: Weights, replicas: tuple[m.Replica, ...], reason: str, anew: bool) -> m.Replicas:
    """``anew``: also what only changes with the weights."""
    release = weights.release
    return m.Replicas(
        target=name,
        release=release.id if release is not None and weights.released else "",
        session=SessionId("") if weights.released else weights.owner.id,
        step=weights.step,
        network=weights.owner.written.id,
        tokenizer="" if weights.tokenizer is None else weights.tokenizer.sha256,
        context=weights.context,
        definition=weights.definition if anew else b"",
        description=release.to_bytes() if release is not None and anew else b"",
        replicas=replicas,
        reason=reason,
    )
