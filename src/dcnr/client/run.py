"""A client's view of a session: its events in order and each once, its weights, and generated text."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from math import inf
from typing import Any

from dcnr.base.installation import require_torch
from dcnr.client.description import describe
from dcnr.client.losses import Losses
from dcnr.client.progress import session_bar
from dcnr.client.requests import ENDED_STATES, Requests
from dcnr.client.validation import Validation
from dcnr.client.weights import AsyncWeights
from dcnr.errors import NotFound, ProtocolError, Refused, SessionFailed, Unavailable, UnknownName, UsageError
from dcnr.ids import SessionId, Sha256, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.metrics import is_entropy, perplexity
from dcnr.protocol import messages as m
from dcnr.protocol.messages import SessionFiles
from dcnr.protocol.session import events as e
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.events import SessionEvent
from dcnr.protocol.session.log import manifest_key, object_key
from dcnr.protocol.session.record import Record


class AsyncRun:
    """One training session. Iterate it for its events."""

    def __init__(self, client: Requests, session: SessionId) -> None:
        self._client = client
        self.id = session
        self.losses = Losses()
        """The session's training loss by step, for the steps whose events this client has received; :meth:`history` reads all."""
        self.network_name = ""
        self.model_name = ""
        """The name under which the model was imported; '' = it was not imported."""
        self.standing = ""
        """The last known status of the session, for ``repr``."""

    def __repr__(self) -> str:
        network = f" of model {self.model_name or self.network_name!r}" if self.network_name else ""
        standing = f": {self.standing}" if self.standing else ""
        return f"<{type(self).__name__} {self.id}{network}{standing}>"

    def __aiter__(self) -> AsyncIterator[SessionEvent]:
        return self.events()

    async def info(self) -> m.SessionInfo:
        """Fetch the session's current status: state, step, loss, placement."""
        infos = await self._client.query(self.id)
        if not infos:
            raise UnknownName(f"unknown session {self.id}")
        self.heard(infos[0])
        return infos[0]

    def heard(self, info: m.SessionInfo) -> None:
        """Update the model name and the status that ``repr`` shows."""
        self.model_name = info.model_name
        self.network_name, self.standing = info.network_name, f"{info.state}, step {info.step} of {info.steps}"

    async def wait(self, progress: bool = True) -> SessionEvent:
        """Wait until the session ends, and return its last event. Raises the same errors as :meth:`events`.

        ``progress``: show a bar in a notebook, or on standard error if that is a terminal. An interrupted wait leaves the session running.
        """
        done = self.losses.complete_to
        info = await self.info()
        with session_bar(info.steps, done, progress, info.step) as show:
            async for event in self.events(done):
                show(event)
        return event

    async def history(self) -> Losses:
        """Returns the session's training loss of every step so far, fetching those that this client has not received yet."""
        info, done = await self.info(), self.losses.complete_to
        if done < info.step:
            async with contextlib.aclosing(self.events(done)) as events:
                with contextlib.suppress(SessionFailed):
                    async for event in events:
                        if isinstance(event, e.StepDone) and event.step >= info.step:
                            break
        return self.losses

    async def events(self, after_step: int = 0, *, evaluations: bool = False) -> AsyncGenerator[SessionEvent]:
        """Yield events until the session ends: every ``StepDone`` after ``after_step`` and every ``Placed`` once, also across reconnects.

        ``evaluations``: begin with every earlier ``Evaluated``, which a reconnect repeats.

        Ends after ``Finished``, ``Stopped`` or ``Suspended``. Raises :class:`SessionFailed` after ``Failed``, and :class:`Unavailable` if
        the network does not answer for ``client_patience_s``.
        """
        seen, placed = after_step, -1
        last: SessionEvent | None = None
        limits = self._client.limits
        pause_s, away_s = limits.redial_first_s, 0.0
        away = e.Waiting(reason=f"no orchestrator answers; trying again for up to {limits.client_patience_s:g} s")
        while True:
            try:
                async for record in self._client.stream(
                    m.FollowSession(session=self.id, after_step=seen, evaluations=evaluations), watched=True
                ):
                    assert isinstance(record, m.EventRecord)
                    pause_s, away_s = limits.redial_first_s, 0.0
                    event = e.parse(record.kind, record.data)
                    if isinstance(event, e.StepDone):
                        if event.step <= seen:
                            continue
                        seen = event.step
                        self.losses[event.step] = event.loss
                        self.standing = f"step {event.step}, loss {event.loss:.4f}"
                    # Each stream begins with the placement, and with what the session waits for.
                    if isinstance(event, e.Placed):
                        if event.index <= placed:
                            continue
                        placed = event.index
                    if isinstance(event, e.Waiting | e.StoreIsFull) and event == last:
                        continue
                    last = event
                    if record.kind in e.LAST_KINDS:
                        self.standing = describe(event) or ""
                    yield event
                    if isinstance(event, e.Failed):
                        raise SessionFailed(_failure(event))
                    if record.kind in e.LAST_KINDS:
                        return
                # The stream ended without a final event: the session had already ended, or the orchestrator is gone.
                info = await self.info()
            except Unavailable:
                if away_s >= limits.client_patience_s:
                    raise
                # By now, another orchestrator would have taken the session over.
                if away_s >= 2 * limits.lease_s and last != away:
                    last = away
                    yield away
            else:
                if info.state in ENDED_STATES:
                    end = last_event(info)
                    yield end
                    if isinstance(end, e.Failed):
                        raise SessionFailed(_failure(end))
                    return
            await asyncio.sleep(pause_s)
            away_s += pause_s
            pause_s = min(2 * pause_s, limits.redial_most_s)

    async def stop(self) -> str:
        """End the session. It can be resumed from its newest checkpoint. Returns its state."""
        return await self._control("stop")

    async def suspend(self) -> str:
        """Checkpoint the next step, then end the session, which can be resumed from there. Returns its state when it has ended."""
        state = await self._control("suspend")
        while state not in ENDED_STATES:
            # Repeat the request, because an orchestrator that has taken over meanwhile does not know it.
            await asyncio.sleep(self._client.limits.store_retry_s)
            state = (await self.info()).state
            if state not in ENDED_STATES:
                with contextlib.suppress(Refused):  # The session ended between the two calls.
                    await self._control("suspend")
        return state

    async def collect_garbage(self, delete: bool = False) -> tuple[str, ...]:
        """List, and with ``delete`` remove, stored objects that no committed checkpoint uses. Abandoned checkpoints leave them."""
        return (await self._client.expect(m.CollectGarbage(session=self.id, delete=delete), m.Garbage)).keys

    async def resume(self, *, steps: int | None = None, lr: float | None = None) -> str:
        """Continue from the newest checkpoint. Returns the session's state.

        ``steps``: the new, larger total, also for a finished session. The optimizer's state and the learning rates of the steps so far
        stay; the added ones have the rate ``lr``, or that with which the schedule ends. Raises :class:`UsageError` if that is 0.
        """
        if steps is None:
            if lr is not None:
                raise UsageError(f"lr {lr:g} has no effect without a new total number of steps", argument="lr")
            return await self._control("resume")
        if lr is not None and not 0 < lr < inf:
            raise UsageError(f"lr must be a finite number above 0, found {lr}", argument="lr")
        return await self._control("extend", steps=steps, learning_rate=lr or 0.0)

    async def delete(self) -> None:
        """Delete the session with all its weights, unless it was deleted already. Raises :class:`Refused` if it has not ended."""
        try:
            await self._control("delete")
        except UnknownName:  # Also if the answer to a first request was lost.
            self.standing = "deleted"

    async def record_verification(self, first: int, manifests: Sequence[str]) -> None:
        """State, as a producer, that the steps from ``first`` on have reproduced these checkpoints. ``dcnr session verify`` calls this."""
        message = m.RecordVerification(session=self.id, first=first, manifests=tuple(manifests))
        await self._client.expect(message, m.Controlled)

    async def _control(self, action: str, steps: int = 0, learning_rate: float = 0.0) -> str:
        message = m.ControlSession(session=self.id, action=action, steps=steps, learning_rate=learning_rate)
        self.standing = (await self._client.expect(message, m.Controlled)).state
        return self.standing

    async def validate(self, top_k: int = 0) -> Validation:
        """Compute loss and accuracy of the newest checkpoint on all validation examples.

        ``top_k``: the k of the top-k accuracy; 0 = as in the session's own evaluations. Raises :class:`UsageError` if the model does not
        have as many classes, :class:`InvalidData` without validation examples, and :class:`Unavailable` without a checkpoint.
        """
        files = await self.files()
        definition = from_canonical_json(files.definition)
        async for reply in self._client.stream(m.ValidateSession(session=self.id, top_k=top_k)):
            assert isinstance(reply, m.Validated)
            return Validation(
                session=self.id,
                step=reply.step,
                loss=reply.loss,
                rows=reply.rows,
                perplexity=perplexity(reply.loss) if is_entropy(definition) else None,
                accuracy=reply.accuracy if reply.top_k else None,
                top_k=reply.top_k if reply.top_k > 1 else None,
                top_k_accuracy=reply.top_k_accuracy if reply.top_k > 1 else None,
                held_out=Record.from_bytes(files.record).rows_validation,
            )
        raise ProtocolError("a validation ended without its result")

    async def files(self) -> SessionFiles:
        """The session's record, log and list of checkpoints, with the access tokens for their objects."""
        return await self._client.expect(m.ReadSession(session=self.id), SessionFiles)

    async def manifest(self, files: SessionFiles, step: int | None = None) -> CheckpointManifest:
        """The manifest of the checkpoint of ``step``; ``None`` = of the newest. Raises :class:`NotFound`."""
        commits = [c for c in files.commits if step is None or c.step == step]
        if not commits:
            what = "no checkpoint yet" if step is None else f"no checkpoint of step {step}"
            raise NotFound(f"session {self.id} has {what}")
        return await self._manifest(files, commits[-1].manifest)

    async def initial(self, files: SessionFiles) -> CheckpointManifest | None:
        """The manifest of the session's initial weights; ``None`` if they follow from its seed."""
        init = Record.from_bytes(files.record).init
        return None if init is None else await self._manifest(files, init.manifest)

    async def _manifest(self, files: SessionFiles, sha256: Sha256) -> CheckpointManifest:
        data = await self._client.data.get_dataset_object(manifest_key(files.session, sha256), files.token)
        return CheckpointManifest.from_bytes(data, sha256)

    async def state_object(self, files: SessionFiles, manifest: CheckpointManifest, vnode: VNodeId) -> bytes:
        """A VNode's state object (safetensors). Raises :class:`CorruptObject` if its hash is wrong."""
        key = object_key(files.session, manifest.states[vnode].sha256)
        return await self._client.data.get_dataset_object(key, files.token)

    async def weights(self, step: int | None = None) -> AsyncWeights:
        """The weights of the checkpoint of ``step``, VNode by VNode; ``None`` = of the newest. Raises :class:`NotFound`."""
        files = await self.files()
        manifest = await self.manifest(files, step)

        async def load(vnode: VNodeId) -> bytes:
            nonlocal files
            try:
                return await self.state_object(files, manifest, vnode)
            except Refused:  # Tokens are only valid for some minutes.
                files = await self.files()
                return await self.state_object(files, manifest, vnode)
            except NotFound as error:
                raise NotFound(
                    f"the checkpoint of step {manifest.step} of session {self.id} was replaced by newer ones while it was read: try "
                    "again, or promote it first"
                ) from error

        return AsyncWeights(
            name=self.id,
            step=manifest.step,
            definition=from_canonical_json(files.definition),
            load=load,
            rewrites=Record.from_bytes(files.record).rewrites,
        )

    async def state_dict(self, as_torch: bool = False) -> dict[str, Any]:
        """Weights of the newest checkpoint: ``<node id>.<name>``, as in the file, to a numpy array or, ``as_torch``, a tensor.

        numpy has no bfloat16, so such weights are float32 arrays of the same values. Torch tensors keep their dtype.
        """
        weights: dict[str, Any] = {}
        trained = await self.weights()
        async for part in trained:
            weights.update(part)
        if as_torch:
            require_torch("as_torch")
            import torch

            vnodes = analyse(trained.definition).vnodes.items()
            specs = ((vnode, spec) for vnode, info in vnodes for spec in info.parameters)
            dtypes = {f"{vnode}.{spec.name}": getattr(torch, spec.dtype) for vnode, spec in specs}
            return {name: torch.from_numpy(array).to(dtypes[name]) for name, array in weights.items()}
        return weights

    def generate(
        self,
        prompt: str,
        max_tokens: int = 64,
        temperature: float = 0.8,
        top_p: float = 1.0,
        seed: int = 0,
        audience: str = "trusted",
    ) -> AsyncIterator[str]:
        """Stream a completion from the session's newest checkpoint. ``audience``: the machines of a community that may read the prompt."""
        return self._client.generate(self.id, prompt, max_tokens, temperature, top_p, seed, audience=audience)


def last_event(info: m.SessionInfo) -> SessionEvent:
    """Reconstructs an ended session's final event (``Finished``, ``Stopped``, ``Suspended`` or ``Failed``) from its status."""
    match info.state:
        case "finished":
            return e.Finished(step=info.step, loss=info.loss)
        case "stopped":
            return e.Stopped(step=info.committed_step, reason=info.reason)
        case "suspended":
            return e.Suspended(step=info.step, reason=info.reason)
        case "failed":
            return e.Failed(step=info.step, vnode="", reason=info.reason)
        case other:
            raise ProtocolError(f"session state {other!r} is not a final state")


def _failure(event: e.Failed) -> str:
    return f"session failed: {event.reason}"
