"""The benchmark harness: figures, alternating rounds, local networks and timed sessions.

A benchmark is a function ``measure(rounds)`` that yields figures. It starts its contenders on a :class:`Testbed`, runs them with
:func:`alternate`, and compares them with :func:`ratio`. Measured processes import this module before they set their thread limits, so it
loads neither numpy nor torch.
"""

from __future__ import annotations

import importlib.util
import operator
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any

from dcnr.base.installation import pip_command
from dcnr.cli.show.output import warn
from dcnr.devtools.bench.processes import JsonChild, Measurement
from dcnr.errors import Unavailable
from dcnr.model import templates
from dcnr.protocol.session.events import StepDone
from dcnr.runtime.local.supervisor import LocalNetwork

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run

Figure = dict[str, Any]
"""One JSON line of a benchmark. The command adds the key ``bench``."""
_READY_POLLS = 300
_READY_POLL_S = 0.1
_GOALS = {"at_least": operator.ge, "at_most": operator.le, "above": operator.gt, "below": operator.lt}


def short_figure(
    name: str, value: float, unit: str, against: str | None, *, digits: int | None = 4, **more: Any
) -> Figure:
    """Return a figure with ``value`` rounded to ``digits`` places. ``against`` describes the baseline, and ``more`` has further keys.

    A goal among them, ``at_least``, ``at_most``, ``above`` or ``below``, becomes the keys ``goal`` and ``holds`` unless it is ``None``.
    """
    line = {"figure": name, "value": round(value, digits), "unit": unit, "against": against}
    for key, given in more.items():
        if key not in _GOALS:
            line[key] = given
        elif given is not None:
            line |= {"goal": given, "holds": _GOALS[key](value, given)}
    return line


def figure(name: str, value: float, unit: str, against: str | None, samples: Any, **more: Any) -> Figure:
    """Return a :func:`short_figure` with its raw samples. Its ``goal`` and ``holds`` default to ``None``."""
    usual: dict[str, Any] = {"goal": None, "holds": None, "samples": samples}
    return short_figure(name, value, unit, against, **usual | more)


def ratio(name: str, samples: Mapping[str, Sequence[float]], against: str, **more: Any) -> Figure:
    """Return the figure of the median of the first contender's samples over that of the second's."""
    first, second = samples.values()
    return figure(name, median(first) / median(second), "ratio", against, samples, **more)


def paired_ratio(first: Sequence[float], second: Sequence[float]) -> float:
    """Return the median of the ratios within each round, which a change of the machine's speed between rounds does not affect."""
    return median(one / other for one, other in zip(first, second, strict=True))


def progress(count: int, text: str = "round {}") -> Iterator[int]:
    """Count from 0, and report each number on standard error: ``{}`` in ``text`` becomes "1 of 3"."""
    for number in range(count):
        warn(text.format(f"{number + 1} of {count}"))
        yield number


def alternate[Contender, Sample](
    rounds: int,
    contenders: Iterable[Contender],
    run: Callable[[Contender, int], Iterable[Sample]],
    label: Callable[[Contender], str] | None = None,
) -> dict[Contender, list[Sample]]:
    """Call ``run(contender, round)`` for all contenders in each round, so that other load affects them alike, and return each one's
    samples. With ``label``, every run is reported on standard error."""
    samples: dict[Contender, list[Sample]] = {contender: [] for contender in contenders}
    for number in range(rounds):
        for contender, taken in samples.items():
            if label is not None:
                warn(f"round {number + 1} of {rounds}: {label(contender)}")
            taken += run(contender, number)
    return samples


def require(package: str, distribution: str = "") -> None:
    """Raise :class:`Unavailable` unless the package of a baseline is installed. ``distribution``: its name for pip, if that differs."""
    if importlib.util.find_spec(package) is None:
        raise Unavailable(
            f"this benchmark compares with {package}, which is not installed here: {pip_command(distribution or package)}"
        )


class Testbed(ExitStack):
    """A temporary folder, local networks, clients and child processes, which all end with the ``with`` block."""

    @cached_property
    def folder(self) -> Path:
        return Path(self.enter_context(tempfile.TemporaryDirectory(prefix="dcnr-bench-", ignore_cleanup_errors=True)))

    def network(self, pnodes: int, threads: int = 1, *, name: str = "network", **options: Any) -> LocalNetwork:
        """Start a local network with its home in the subfolder ``name``."""
        return self.enter_context(LocalNetwork(self.folder / name, pnodes, threads, **options))

    def client(self, network: LocalNetwork) -> Client:
        from dcnr.client.wiring import connect

        return self.enter_context(connect(network.address))

    def child(self, function: Measurement, *arguments: object, threads: int = 0) -> JsonChild:
        return self.enter_context(JsonChild(function, *arguments, threads=threads))


@contextmanager
def reopened(home: Path, *arguments: Any, **options: Any) -> Iterator[tuple[LocalNetwork, Client]]:
    """Starts a :class:`LocalNetwork` on a store that may exist, and yields it with a client when its orchestrator has read that store."""
    from dcnr.client.wiring import connect

    with LocalNetwork(home, *arguments, **options) as local, connect(local.address) as net:
        for _ in range(_READY_POLLS):
            with suppress(Unavailable):
                net.sessions()
                break
            threading.Event().wait(_READY_POLL_S)
        yield local, net


def random_tokens(vocab: int, context: int, sequences: int) -> dict[str, Any]:
    """Return the columns ``tokens`` and ``targets`` of a language-model dataset with random tokens, the same in every call."""
    import numpy as np

    tokens = np.random.default_rng(0).integers(0, vocab, (sequences, context + 1))
    return {"tokens": tokens[:, :-1], "targets": tokens[:, 1:]}


def train_gpt(client: Client, shape: Mapping[str, Any], sequences: int = 256, **recipe: Any) -> Run:
    """Start a session that trains a GPT of this shape on random tokens, by default without checkpoints."""
    data = random_tokens(shape["vocab"], shape["context"], sequences)
    recipe.setdefault("checkpoint_every", 0)
    return client.train(templates.gpt(**shape), data, **recipe)


def steps_done(events: Iterable[Any]) -> Iterator[tuple[StepDone, float]]:
    """Follow a session's events, and yield each finished step with the monotonic time of its arrival."""
    return ((event, time.monotonic()) for event in events if isinstance(event, StepDone))


def step_speeds(events: Iterable[Any], dropped: int) -> Iterator[float]:
    """Follow a session's events, and yield the tokens per second of each step after the first ``dropped`` ones."""
    before = time.monotonic()
    for event, now in steps_done(events):
        if event.step > dropped:
            yield event.tokens / (now - before)
        before = now
