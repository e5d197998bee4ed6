"""``--log-dir``: writes the events of a followed session as JSON lines, and scalars for TensorBoard."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dcnr.base.platform.durable import lock
from dcnr.cli.tensorboard import EventFile
from dcnr.client.description import Meter
from dcnr.errors import InvalidData, ProtocolError, Unavailable
from dcnr.protocol.session.events import LAST_KINDS, Evaluated, Placed, SessionEvent, StepDone


@contextmanager
def _writing(path: Path) -> Iterator[None]:
    """Turns an ``OSError`` in the block into :class:`Unavailable`, which says that this path of ``--log-dir`` cannot be written."""
    try:
        yield
    except OSError as error:
        raise Unavailable(f"--log-dir: {path} cannot be written: {error.strerror or error}") from error


def prepare(folder: Path) -> None:
    """Create ``folder`` if it is missing. Raises :class:`Unavailable`, before any training, if it cannot be written."""
    with _writing(folder):
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryFile(dir=folder):
            pass


def scalars_of(event: StepDone | Evaluated) -> dict[str, float]:
    """Returns the points that an event adds to a session's curves, by TensorBoard tag."""
    if isinstance(event, StepDone):
        return {
            "train/loss": event.loss,
            "train/learning_rate": event.learning_rate,
            "train/grad_scale": event.grad_scale,
            # These have their own prefix, because a model may give its metrics any name.
            **{f"metrics/{name}": value for name, value in event.metrics.items()},
        }
    scores = {
        "loss": event.loss,
        "perplexity": event.perplexity,
        "accuracy": event.accuracy,
        f"top_{event.top_k}_accuracy": event.top_k_accuracy,
    }
    return {f"validation/{name}": value for name, value in scores.items() if value is not None}


class EventRecorder:
    """Writer of one session's JSON lines and TensorBoard file in ``folder``. Existing files are continued after ``last_step``.

    The JSON lines decide where to continue. An incomplete last line is removed and, if it was a step, requested again. So TensorBoard's
    file, which is written first, may contain that step twice, with the same values.
    """

    def __init__(self, folder: Path, session: str) -> None:
        """Opens and locks the JSON lines. Raises :class:`Unavailable` if they cannot be written or another follower writes them, and
        :class:`InvalidData` if a line is not an event."""
        if Path(session).name != session:
            raise ProtocolError(f"the network returned the session id {session!r}, which is not a valid file name")
        prepare(folder)
        self._folder = folder
        self._path = folder / f"{session}.jsonl"
        self.last_step = 0
        """Newest training step that the ``--log-dir`` file had when it was opened; following resumes after it."""
        self._last: dict[str, Any] = {}
        """The last event in the ``--log-dir`` file, kept so that a session's final event is not written twice."""
        self._placed = 0
        """Session log index of the newest ``placed`` event in the ``--log-dir`` file, so that no placement is written twice."""
        self._meter = Meter(0)
        # Created with the first number, so that following an ended session adds no file.
        self._scalars: EventFile | None = None
        with _writing(self._path):
            self._lines = self._path.open("a+b")
            try:
                lock(self._lines.fileno(), self._path)
            except BlockingIOError as error:
                self._lines.close()
                raise Unavailable(f"--log-dir: {self._path} is being written by another follower") from error
            try:
                self._read()
            except BaseException:
                self._lines.close()
                raise

    def _read(self) -> None:
        """Scans the existing ``--log-dir`` file for its newest step and placement, and removes an incomplete last line."""
        self._lines.seek(0)
        whole = 0
        for number, line in enumerate(self._lines, start=1):
            if not line.endswith(b"\n"):
                break
            whole += len(line)
            try:
                values = json.loads(line)
                kind = values["event"]
                if kind == StepDone.kind:
                    self.last_step = max(self.last_step, int(values["step"]))
                elif kind == Placed.kind:
                    self._placed = int(values["index"])
            except (ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
                raise InvalidData(
                    f"{self._path}, line {number}: found {line[:60]!r}, expected a JSON object of an event"
                ) from error
            values.pop("unix_s", None)
            self._last = values
        self._lines.truncate(whole)

    def __enter__(self) -> EventRecorder:
        return self

    def __exit__(self, *_: object) -> None:
        self._lines.close()
        if self._scalars is not None:
            self._scalars.close()

    def record(self, events: Iterable[SessionEvent]) -> Iterator[SessionEvent]:
        """Passes a session's events through, writing each to the ``--log-dir`` files first."""
        for event in events:
            self.add(event)
            yield event

    def add(self, event: SessionEvent) -> None:
        """Writes a session's event to the ``--log-dir`` files, unless they have it. Raises :class:`Unavailable` if that fails."""
        values = {"event": event.kind, **event.data()}
        # A new follower first receives the current placement and, if the session has ended, its end. Both may be in the file.
        if event.kind in LAST_KINDS and values == self._last:
            return
        if isinstance(event, Placed):
            if event.index <= self._placed:
                return
            self._placed = event.index
        self._meter.take(event)
        unix_s = time.time()
        with _writing(self._folder):
            self._add_scalars(unix_s, event)
            self._lines.write(json.dumps({"unix_s": unix_s, **values}, ensure_ascii=False).encode() + b"\n")
            self._lines.flush()
        self._last = values

    def _add_scalars(self, unix_s: float, event: SessionEvent) -> None:
        if not isinstance(event, StepDone | Evaluated):
            return
        scalars = scalars_of(event)
        if isinstance(event, StepDone) and self._meter.per_s:
            scalars[f"train/{self._meter.unit}_per_s"] = self._meter.per_s
        if self._scalars is None:
            self._scalars = EventFile(self._folder, unix_s)
        self._scalars.add(unix_s, event.step, scalars)
