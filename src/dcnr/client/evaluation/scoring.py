"""Scores examples on a model's replicas, from the log probabilities of their tokens. Nothing needs to be generated: greedy decoding gives
an answer exactly if each of its tokens is the most probable one after those before it."""

from __future__ import annotations

import asyncio
import math
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from dcnr.base.limits import Limits
from dcnr.client.inference import Answers
from dcnr.errors import ComputeError, NoCapacity, ProtocolError, Unavailable, UsageError
from dcnr.model.recipe.chat import Example

_OPEN_PER_REPLICA = 4
"""Examples in flight on each replica: enough to fill its batches while results travel."""
_WAIT_S = 10.0
"""Time for which an evaluation waits for memory that is being freed, and for further PNodes to load the model after the first."""


@dataclass(slots=True, kw_only=True)
class Scores:
    """The sums over the examples so far. They do not depend on the order of the results."""

    losses: array[float] = field(default_factory=lambda: array("d"))
    """The summed loss of each example."""
    tokens: int = 0
    exact: int = 0
    pnodes: Counter[str] = field(default_factory=Counter)

    @property
    def loss(self) -> float:
        return math.fsum(self.losses) / self.tokens


async def wait_for_replicas(answers: Answers, model: str, limits: Limits) -> None:
    """Waits until a replica is ready, and briefly for those that are loading. Raises :class:`NoCapacity` if no PNode can take the model."""
    replicas, clock = answers.replicas, asyncio.get_running_loop().time
    await answers.model()
    while not replicas.ready:
        left_s = replicas.moved_at + (_WAIT_S if replicas.reason else limits.client_patience_s) - clock()
        if replicas.queued:  # The orchestrator says when that ends.
            left_s = limits.client_patience_s
        if left_s <= 0:
            why = replicas.reason.removesuffix(". It will answer when that has changed")
            raise NoCapacity(f"no PNode can load {model}: {why or 'loading makes no progress'}")
        await replicas.changed(left_s)
    end = clock() + _WAIT_S
    while replicas.loading and clock() < end:
        await replicas.changed(end - clock())


async def score(answers: Answers, examples: AsyncIterator[Example], on_done: Callable[[int], None]) -> Scores:
    """Scores examples, which must fit the context, keeping every replica busy. ``on_done`` gets the number of finished examples."""
    scores = Scores()
    running: set[asyncio.Task[None]] = set()

    async def wait(most: int) -> None:
        while len(running) > most:
            done, _ = await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
                running.remove(task)
            on_done(len(scores.losses))

    try:
        async for example in examples:
            running.add(asyncio.create_task(_score_example(answers, example, scores)))
            await wait(_OPEN_PER_REPLICA * max(1, len(answers.replicas.ready)) - 1)
        await wait(0)
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
    return scores


async def _score_example(answers: Answers, example: Example, scores: Scores) -> None:
    try:
        stream = answers.stream(example.tokens, max_tokens=0, logprobs=1, prompt_logprobs=True)
        chunks = [chunk async for chunk in stream]
    except UsageError as error:
        if error.reason_code != "message_too_long":
            raise
        # Leaving the example out would make the result depend on a failure.
        raise Unavailable(
            f"no PNode serves an example of {example.length:,} tokens any more: try again, or with a smaller --context"
        ) from error
    scored = [token for chunk in chunks for token in chunk.prompt_logprobs]
    if tuple(token.token for token in scored) != example.tokens[1:]:
        raise ProtocolError(f"PNode {chunks[-1].peer[:12]} has scored other tokens than it was given")
    counted = [token for token, trained in zip(scored, example.mask[1:], strict=True) if trained]
    if not all(math.isfinite(token.logprob) for token in counted):
        raise ComputeError("the logits are not finite: the weights cannot be used")
    scores.losses.append(-math.fsum(token.logprob for token in counted))
    scores.tokens += len(counted)
    scores.exact += all(token.top_tokens[:1] == (token.token,) for token in counted)
    scores.pnodes[chunks[-1].peer] += 1
