"""One recomputation: an auditor replays a host's stage of an interval.

The auditor gets the same inputs as the audited PNode did: the states before the first step, examples, clipping factors, and the tensors
that other PNodes had sent, which it reads from the audited one. It never learns what that one has claimed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from dataclasses import replace

from dcnr.community.membership.identity import is_signed, may_have
from dcnr.community.trust.receipts import RECEIPT, StepReceipt
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.errors import ProtocolError
from dcnr.ids import AUDIT, Epoch, Instance, PeerId, SessionId, Sha256
from dcnr.orchestrator.audit.patience import with_pauses
from dcnr.orchestrator.audit.pipeline.audit import Audit, audit_window
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.steps.microbatches import OpenMicrobatches
from dcnr.protocol import messages as m

_AUDIT_SLOWNESS = 10.0
"""Multiple of the session's own time that an audit may take, plus ``audit_silence_s`` to begin. Home connections upload
up to ten times more slowly than they download, and an auditor only computes while it has nothing else to do."""


class Recomputation:
    """Drives one auditor through a replay, as a temporary session. ``then`` is called once, with the outcome."""

    def __init__(
        self,
        *,
        effects: Effects,
        audit: Audit,
        auditor: PeerId,
        feed: OpenMicrobatches,
        then: Callable[[AuditorOutcome], None],
        doubted: int = 0,
    ) -> None:
        """``doubted``: the step that others have computed with another result; 0 = none. What enters it is stored as evidence."""
        self.id = SessionId(f"{AUDIT}{effects.nonce()}")
        self.auditor = auditor
        self._effects = effects
        self.audit = audit
        self._feed = feed
        self._then = then
        self._over = False
        self._keys = [
            (step, microbatch)
            for step in range(audit.interval.first, audit.interval.first + len(audit.claims))
            for microbatch in range(audit.microbatches)
        ]
        self._opened = 0
        self._parts: defaultdict[tuple[int, int], set[int]] = defaultdict(set)
        """Segments that the auditor has reported done, by (step, microbatch). Sets, so that a report it repeats on a new link counts once."""
        self._receipts: list[m.Signed] = []
        self._claims: list[StepReceipt] = []
        self._doubted = doubted
        self._storing = doubted > 0
        self._stored: dict[Sha256, int] = {}
        """Objects that the auditor has stored as evidence, with their sizes."""
        self._waits_for: set[Sha256] = set()
        """Hashes of the inputs that the auditor must upload as evidence before this recomputation ends."""
        self._outcome: AuditorOutcome | None = None
        self._began_at = self._heard_at = effects.awake
        effects.send(auditor, self._ticket())
        self._check_timeout()

    def _ticket(self) -> m.Tickets:
        """The audited PNode's ticket, rewritten for the auditor. The other hosts' names only serve to partition the model as before."""
        audit = self.audit
        return replace(
            audit.ticket,
            session=self.id,
            epoch=Epoch(0),
            placement=tuple(
                replace(
                    place, peer=self.auditor if place.peer == audit.host.peer else PeerId(f"elsewhere {place.peer}")
                )
                for place in audit.ticket.placement
            ),
            neighbours=(),
            window=audit_window(audit.interval.state),
            trained=audit.ticket.session,
            time_to_live_s=self._silence_most_s(),
            authority=(),
            receipts=True,
            twins=(),
            held_back=False,
            batched=False,
            preemptible=audit.idle,
        )

    def _silence_most_s(self) -> float:
        """The time that the auditor has for its next microbatch, which takes minutes with a large model."""
        limits, microbatch_s = self._effects.limits, self.audit.interval.step_s / self.audit.microbatches
        patience_s = max(limits.audit_silence_s, _AUDIT_SLOWNESS * microbatch_s)
        return with_pauses(self._effects, self.auditor, patience_s)

    def _check_timeout(self) -> None:
        """Give up an auditor that is silent, or much slower than the audited PNode was."""
        if self._over:
            return
        limits, now = self._effects.limits, self._effects.awake
        most_s = limits.audit_silence_s + _AUDIT_SLOWNESS * self.audit.took_s
        most_s, silence_most_s = with_pauses(self._effects, self.auditor, most_s), self._silence_most_s()
        silence_s, used_s = now - self._heard_at, now - self._began_at
        if silence_s >= silence_most_s:
            self._end(AuditorOutcome(auditor=self.auditor, reason="the auditor does not answer", late=True))
        elif used_s >= most_s:
            reason = (
                f"the auditor was not ready after {used_s:.0f} s, and the session had needed {self.audit.took_s:.0f} s"
            )
            self._end(AuditorOutcome(auditor=self.auditor, reason=reason, late=True))
        else:
            self._effects.after(min(silence_most_s - silence_s, most_s - used_s), self._check_timeout, self.id)

    @property
    def session(self) -> SessionId:
        """The audited session."""
        return self.audit.ticket.session

    @property
    def withdrawal(self) -> m.Withdraw:
        """The message at which the auditor drops the recomputation's states."""
        return m.Withdraw(session=self.id, epoch=Epoch(0), before=Instance(self.audit.interval.instance + 1))

    def lost(self, reason: str, reason_code: str = "") -> None:
        """Ends the recomputation without a result: the auditor is gone or unusable, or the result is no longer needed."""
        self._end(AuditorOutcome(auditor=self.auditor, reason=reason, reason_code=reason_code))

    def _end(self, outcome: AuditorOutcome) -> None:
        if self._over:
            return
        outcome = self._outcome or outcome
        if self._doubted:
            outcome = replace(outcome, audit=self.id, stored=self._stored)
        self._over = True
        self._effects.cancel_timers(self.id)
        self._effects.send(self.auditor, self.withdrawal)
        self._then(outcome)

    def report(self, message: m.Message) -> None:
        """Handle a message of the auditor about this audit."""
        if self._over:
            return
        before, audit = self._progress(), self.audit
        match message:
            case m.TicketAnswer(accepted=accepted, reason=reason, reason_code=code, missing_bytes=missing):
                if accepted:
                    self._doubt()
                    self._open()
                else:
                    reason = f"the auditor cannot host it: {reason}"
                    self._end(
                        AuditorOutcome(auditor=self.auditor, reason=reason, reason_code=code, no_room=missing > 0)
                    )
            case m.TaskAnswer(accepted=False, reason=reason):
                self.lost(reason)
            case m.Done(step=step, microbatch=microbatch, segment=segment):
                number = (step - audit.interval.first) * audit.microbatches + microbatch
                if 0 <= microbatch < audit.microbatches and 0 <= number < self._opened:
                    self._parts[step, microbatch].add(segment)
                    self._open()
            case m.StepSummaries(step=step) if 0 <= step - audit.interval.first < len(audit.claims):
                self._effects.send(
                    self.auditor,
                    m.StepClose(
                        session=self.id,
                        epoch=Epoch(0),
                        instance=audit.interval.instance,
                        step=step,
                        grad_scale=audit.claims[step - audit.interval.first].grad_scale,
                    ),
                )
            case m.TaskFailed(cause=cause, reason=reason):
                withheld, unreachable, gone = cause == "inputs", cause == "unreachable", cause == "state"
                self._end(
                    AuditorOutcome(
                        auditor=self.auditor, reason=reason, withheld=withheld, unreachable=unreachable, gone=gone
                    )
                )
            case m.Receipt(receipt=receipt):
                self._receipt(receipt)
            case m.Stored(sha256=sha256, size_bytes=size_bytes) if self._storing:
                self._stored[sha256] = size_bytes
                self._end_if_stored()
            case m.SnapshotAnswer(accepted=False) | m.SnapshotFailed():
                self._give_up_storing()
            case _:
                pass  # Losses and updates say nothing that the receipts do not.
        if self._progress() > before:
            self._heard_at = self._effects.awake

    def _progress(self) -> int:
        """A bounded count of the auditor's finished work, for the timeout. Repeated messages do not raise it."""
        parts = sum(min(len(parts), self.audit.segments) for parts in self._parts.values())
        return self._opened + parts + len(self._claims) + len(self._waits_for & self._stored.keys())

    def _open(self) -> None:
        """Sends the auditor the next microbatches to recompute, as far as the window allows."""
        if self._outcome is not None:
            return
        audit = self.audit
        finished = sum(len(parts) == audit.segments for parts in self._parts.values())
        while self._opened < min(len(self._keys), finished + audit_window(audit.interval.state)):
            step, microbatch = self._keys[self._opened]
            self._opened += 1
            received = audit.claims[step - audit.interval.first].received
            opened = self._feed.messages(audit.interval.state, step, microbatch).get(audit.host.peer)
            if opened is not None:
                self._effects.send(self.auditor, replace(opened, session=self.id, epoch=Epoch(0)))
            if received:
                self._effects.send(
                    self.auditor,
                    m.Feed(
                        session=self.id,
                        epoch=Epoch(0),
                        instance=audit.interval.instance,
                        step=step,
                        microbatch=microbatch,
                        tensors=tuple(
                            m.KeptTensor(edge=edge, direction=direction, sha256=hashes[microbatch])
                            for (edge, direction), hashes in received.items()
                        ),
                        keeper=audit.host.peer,
                        addresses=audit.host.addresses,
                        token=audit.token,
                    ),
                )

    def _receipt(self, receipt: m.Signed) -> None:
        """Handles the auditor's receipt for a step. It is evidence, so it is checked like those of the audited PNode."""
        audit = self.audit
        try:
            claim = StepReceipt.from_bytes(receipt.body)
        except ProtocolError as error:
            self.lost(str(error))
            return
        if claim.step < audit.interval.first + len(self._claims) or len(self._claims) == len(audit.claims):
            return  # It was sent again on a new link, or nobody has asked for it.
        if self._outcome is not None:
            return  # What comes after a difference follows from it.
        verify = self._effects.verify
        expected = audit.claims[len(self._claims)]
        whose = claim.session, claim.peer, claim.audit, claim.instance, claim.step
        ours = expected.session, self.auditor, self.id, expected.instance, expected.step
        if whose != ours or not may_have(self.auditor, receipt.key) or not is_signed(receipt, RECEIPT, verify):
            self.lost("the auditor has given an invalid receipt")
            return
        self._claims.append(claim)
        self._receipts.append(receipt)
        if len(self._claims) == len(audit.claims) or claim.result != expected.result:
            self._computed()

    def _computed(self) -> None:
        """Called when the auditor has signed its last step, or the first that differs."""
        self._finish(self._result())

    def _result(self) -> AuditorOutcome:
        return AuditorOutcome(auditor=self.auditor, claims=tuple(self._claims), receipts=tuple(self._receipts))

    def _finish(self, outcome: AuditorOutcome) -> None:
        """Ends the recomputation with the auditor's result, as soon as the auditor has uploaded any evidence."""
        self._outcome = outcome
        claim = self._claims[-1]
        # Also if the result is that of the host, because its twin may have another one.
        if self._storing and claim.step == self._doubted:
            self._waits_for = self._entered(claim)
        self._end_if_stored()

    # --- evidence -------------------------------------------------------------------------------------------

    def _doubt(self) -> None:
        """Orders the auditor to store the inputs of the disputed step, as evidence."""
        if self._doubted:
            token = self._effects.token(f"objects/{self.id}/write")
            step = self._doubted - 1
            self._effects.send(self.auditor, m.SnapshotAt(session=self.id, epoch=Epoch(0), step=step, token=token))

    def _entered(self, claim: StepReceipt) -> set[Sha256]:
        """Hashes of all inputs of a step that the auditor stores as evidence."""
        entered = {sha256 for hashes in (claim.received, claim.rows) for s in hashes.values() for sha256 in s}
        if claim.step == 1:
            return entered
        if len(self._claims) > 1:
            return entered | set(self._claims[-2].states.values())
        return entered | {sha256 for vnode, sha256 in claim.given.items() if vnode in claim.states}

    def _end_if_stored(self) -> None:
        if self._outcome is not None and self._waits_for <= self._stored.keys():
            self._end(self._outcome)

    def _give_up_storing(self) -> None:
        """Stops waiting for the upload of evidence, on which the verdict does not depend."""
        self._storing = False
        self._stored, self._waits_for = {}, set()
        self._end_if_stored()
