"""Polls a network for the dashboard's state while there are viewers, who all share the same requests."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Coroutine, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Self

from dcnr.client.dashboard import details
from dcnr.client.dashboard.runs import WatchedRun
from dcnr.client.dashboard.view import DashboardState
from dcnr.client.requests import Requests
from dcnr.errors import DCNRError, Unreachable
from dcnr.ids import Incarnation
from dcnr.model.recipe.dataset import Manifest
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record

logger = logging.getLogger(__name__)

SLOW_POLL_ROUNDS = 5
"""The dashboard asks for releases and the PNodes' validated work only once in this many polling rounds."""
LINGER_ROUNDS = 30
"""Polling rounds without a viewer after which the dashboard stops and drops its state. Until then, a reload finds all curves ready."""
PUBLIC = ("totals", "unix_s")
"""The parts of the dashboard's state that are shown without an API key."""


class DashboardFeed:
    """Polls the network and streams the dashboard's state to all viewers. Use it as an asynchronous context manager."""

    def __init__(self, client: Requests, public_url: str = "") -> None:
        self._fixed = {"public_url": public_url} if public_url else {}
        self._client, self._limits = client, client.limits
        self._state: Mapping[str, Any] = {}
        self._changed = asyncio.Event()
        self._event_received = asyncio.Event()
        """Set whenever a session's event arrives, to wake the dashboard's initial wait for complete loss curves."""
        self._viewers = 0
        self._ended = False
        self._watching: asyncio.Task[None] | None = None
        self._streams: dict[str, asyncio.Task[None]] = {}
        """The tasks that read event streams: that of the orchestrator's event log under '', and each session's under its id."""
        self._view = DashboardState(self._limits)
        self._orchestrator: m.Descriptor | None = None
        self._sequences: dict[str, tuple[Incarnation, int]] = {}
        """Per orchestrator, its incarnation and the sequence number of the newest event that was read from its log."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.end()
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait({self._watching})

    def end(self) -> None:
        """End the state streams of all viewers."""
        self._ended = True
        self._changed.set()

    async def states(self, *, keyed: bool) -> AsyncGenerator[Mapping[str, Any]]:
        self._viewers += 1
        try:
            if self._watching is None or self._watching.done():
                self._state, self._watching = {}, asyncio.create_task(self._watch())
                self._watching.add_done_callback(self._on_polling_ended)
            watching = self._watching
            while not self._ended and not watching.done():
                changed, state = self._changed, self._state
                if state and keyed:
                    yield {"keyed": True, **self._fixed, **state}
                elif state:
                    away = {"away": "No orchestrator answers."} if "away" in state else {}
                    yield {"keyed": False, **{name: state[name] for name in PUBLIC if name in state}, **away}
                await changed.wait()
        finally:
            self._viewers -= 1

    def _publish(self, state: Mapping[str, Any]) -> None:
        changed, self._changed, self._state = self._changed, asyncio.Event(), state
        changed.set()

    def _on_polling_ended(self, task: asyncio.Task[None]) -> None:
        """Ends the viewers' streams when the polling task has ended, so that they reconnect."""
        _log_failure(task)
        if task is self._watching:
            self._publish({})

    # --- polling --------------------------------------------------------------------------------------------

    async def _watch(self) -> None:
        loop, unseen, rounds = asyncio.get_running_loop(), 0, 0
        try:
            while unseen < LINGER_ROUNDS:
                try:
                    if not rounds:
                        await self._load_histories()
                    begun = loop.time()
                    self._publish(await self._poll_without_deadline(everything=rounds % SLOW_POLL_ROUNDS == 0))
                    rounds, pause_s = rounds + 1, 10 * (loop.time() - begun)
                except DCNRError as error:
                    self._publish_outage(str(error), error.reason_code)
                    pause_s = 0.0
                await asyncio.sleep(min(max(pause_s, self._limits.dashboard_interval_s), self._limits.http_silence_s))
                unseen = 0 if self._viewers else unseen + 1
        finally:
            streams, self._streams = self._streams.values(), {}
            self._view, self._orchestrator, self._sequences = DashboardState(self._limits), None, {}
            for stream in streams:
                stream.cancel()
            await asyncio.gather(*streams, return_exceptions=True)

    async def _load_histories(self) -> None:
        """Start the sessions' event streams, and wait briefly for past losses and evaluations, so that the first dashboard is complete."""
        await self._poll_without_deadline(everything=False)
        with suppress(TimeoutError):
            async with asyncio.timeout(2 * self._limits.dashboard_interval_s):
                while not all(run.loaded for run in self._view.runs.values()):
                    self._event_received.clear()
                    await self._event_received.wait()

    async def _poll_without_deadline(self, *, everything: bool) -> dict[str, Any]:
        """Polls once without a deadline, and tells viewers if that takes long: a slow connection needs the time, and so does a failover."""
        asking = asyncio.create_task(self._poll(everything=everything))
        try:
            while not (await asyncio.wait({asking}, timeout=self._limits.http_silence_s))[0]:
                self._publish_outage("it takes long")
            return asking.result()
        finally:
            asking.cancel()

    def _publish_outage(self, reason: str, reason_code: str = "") -> None:
        message = reason if reason_code == "no_orchestrator" else f"No orchestrator answers: {reason}"
        self._publish({**self._state, "away": message})

    async def _poll(self, *, everything: bool) -> dict[str, Any]:
        client, view = self._client, self._view
        status = await client.status()
        view.sessions(() if status.waits_for else await client.sessions())  # Only the store knows sessions.
        nodes = await client.nodes()
        if everything:
            view.releases = await client.releases()
            view.credits = {one.peer: one for one in (await client.credit()).credits} if status.community else {}
        view.datasets = {
            id: view.datasets[id] if id in view.datasets else await self._dataset_name(id)
            for id in {run.info.dataset for run in view.runs.values()}
        }
        self._follow(status.descriptor)
        return view.state(status, nodes)

    async def _dataset_name(self, id: str) -> str:
        try:
            return Manifest.from_bytes((await self._client.dataset(id))[1]).name
        except Unreachable:
            raise
        except DCNRError:  # It may have been deleted.
            return ""

    # --- streams --------------------------------------------------------------------------------------------

    def _follow(self, orchestrator: m.Descriptor) -> None:
        """Start the dashboard's missing or failed event streams (the orchestrator's log, each session), and cancel unneeded ones."""
        runs, known = self._view.runs, self._orchestrator
        other = known is None or (known.peer, known.incarnation) != (orchestrator.peer, orchestrator.incarnation)
        self._orchestrator = orchestrator
        for id, stream in list(self._streams.items()):
            if stream.done() or (id not in runs if id else other):
                self._streams.pop(id).cancel()
        self._begin("", partial(self._read_event_log, orchestrator))
        for id, run in runs.items():
            if run.ongoing or not run.complete or run.seen < min(run.info.step, run.info.committed_step):
                self._begin(id, partial(self._read_session, run))

    def _begin(self, id: str, read: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if id not in self._streams:
            self._streams[id] = asyncio.create_task(read())
            self._streams[id].add_done_callback(_log_failure)

    async def _read_event_log(self, orchestrator: m.Descriptor) -> None:
        incarnation, after = self._sequences.get(orchestrator.peer, (None, 0))
        request = m.FollowEvents(after=after if incarnation == orchestrator.incarnation else 0, follow=True)
        async with aclosing(self._client.stream(request)) as records:
            async for record in records:
                assert isinstance(record, m.EventRecord)
                self._sequences[orchestrator.peer] = orchestrator.incarnation, record.sequence
                self._view.take(record, logged=True, source=orchestrator.peer)

    async def _read_session(self, run: WatchedRun) -> None:
        request = m.FollowSession(session=run.info.session, after_step=run.seen, evaluations=True)
        async with aclosing(self._client.stream(request, watched=True)) as records:
            async for record in records:
                assert isinstance(record, m.EventRecord)
                # The log only has the events of its own orchestrator. Those without a number are repetitions.
                run.elsewhere = self._orchestrator is not None and run.info.owner not in ("", self._orchestrator.peer)
                source = run.info.owner if run.elsewhere and record.sequence else ""
                self._view.take(record, logged=False, source=source)
                self._event_received.set()

    # --- details --------------------------------------------------------------------------------------------

    async def model(self, session: str) -> Mapping[str, Any]:
        info = await self._client.find(session)
        _, definition = await self._client.network(info.network)
        return await asyncio.to_thread(details.vnodes, definition, Record.from_bytes(info.record))

    async def datasets(self) -> list[Mapping[str, Any]]:
        return [details.dataset(id, Manifest.from_bytes(data)) for id, data in reversed(await self._client.datasets())]

    async def samples(self, dataset: str) -> Mapping[str, Any]:
        return await details.samples(self._client, Manifest.from_bytes((await self._client.dataset(dataset))[1]))


def _log_failure(task: asyncio.Task[None]) -> None:
    """Logs an unexpected exception of a task. Errors of the network appear in the dashboard instead, and the task is restarted."""
    if not task.cancelled() and (error := task.exception()) is not None and not isinstance(error, DCNRError):
        logger.error("watching the network has failed", exc_info=error)
