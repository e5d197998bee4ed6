"""Evaluates models one after another: finds their weights, reads the data for each, and has all PNodes score it."""

from __future__ import annotations

import math
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace

from dcnr.client import numbering
from dcnr.client.evaluation.answers import without_reasoning
from dcnr.client.evaluation.examples import EvalData, read_data
from dcnr.client.evaluation.results import EvalOptions, EvalResult, EvalSample
from dcnr.client.evaluation.samples import generate_samples
from dcnr.client.evaluation.scoring import score, wait_for_replicas
from dcnr.client.inference import Answers
from dcnr.client.ports import ChatSplits, Toolkit
from dcnr.client.requests import Requests, unknown_weights
from dcnr.client.run import AsyncRun
from dcnr.compute.inference.chat.output import reasoning_markers
from dcnr.compute.inference.detokenizer import decoded
from dcnr.errors import InvalidData, NotFound, NotInThisVersion, UnknownName, UsageError
from dcnr.ids import SessionId
from dcnr.model.analysis import analyse
from dcnr.model.kv_cache_support import why_no_kv_cache
from dcnr.model.positions import declared_length
from dcnr.model.recipe.chat import Example
from dcnr.protocol.session.checkpoint import checkpoint_named
from dcnr.protocol.session.numbering import Learned
from dcnr.protocol.session.record import Record

_EXPONENT_MOST = math.log(sys.float_info.max)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Target:
    """Weights to evaluate, which do not change while their session trains or another release is promoted."""

    name: str
    model: Learned
    row_length: int
    """The length of the text rows with which the model is trained."""
    release: str = ""
    session: str = ""
    step: int = 0


async def evaluate(client: Requests, toolkit: Toolkit, options: EvalOptions) -> list[EvalResult]:
    """Evaluates each named model. All names and the data are checked before the first model is loaded."""
    targets = await _targets(client, options)
    # The loss of a text depends on the length of its rows, so all models get the same.
    row_length = options.context or min(target.row_length for target in targets)
    read: dict[tuple[object, ...], EvalData] = {}
    for target in targets:
        if _reading(target.model) not in read:
            if options.on_progress is not None:
                options.on_progress(f"reading the data for {target.name}", 0, 0)
            read[_reading(target.model)] = await read_data(
                client, toolkit, options.data, target.model, columns=options.columns or {}, row_length=row_length
            )
    data = options.data
    dropped = {name for one in read.values() for name in one.dropped}
    if isinstance(data, ChatSplits) and dropped:
        # What one model cannot read is left out for all, so that they are scored on the same examples.
        common = replace(data, train={name: one for name, one in data.train.items() if name not in dropped})
        return await evaluate(client, toolkit, replace(options, data=common))
    return [await _evaluate(client, target, read[_reading(target.model)], options) for target in targets]


async def evaluated_models(client: Requests, options: EvalOptions) -> list[Learned]:
    return [target.model for target in await _targets(client, options)]


async def _targets(client: Requests, options: EvalOptions) -> list[_Target]:
    names = [options.models] if isinstance(options.models, str) else options.models
    if not names:
        raise UsageError("models: expected at least one release or session", argument="models")
    return [await _find(client, name) for name in names]


def _reading(model: Learned) -> tuple[object, ...]:
    """All that the tokens of a model's examples depend on. A base and what was trained from it share it."""
    return (
        model.tokenizer,
        model.release and model.release.chat_template,
        repr(model.generation),
        repr(model.definition),
    )


async def _find(client: Requests, name: str) -> _Target:
    """Resolves a name as serving does. Raises :class:`UnknownName`, :class:`NotFound`, and :class:`InvalidData` for other models."""
    if (release := await client.named_release(name)) is not None:
        model = await numbering.learned(client, release.id)
        target = _Target(name=name, model=model, row_length=declared_length(model.definition), release=release.id)
    else:
        session, step = checkpoint_named(name)
        try:
            info = await client.newest_commit(session)
        except UnknownName:
            raise unknown_weights(session) from None
        if step is not None and step not in (kept := await _checkpoints(client, info.session)):
            raise NotFound(f"session {session} has no checkpoint of step {step}, only of {', '.join(map(str, kept))}")
        model = replace(await numbering.learned(client, info.session), name=session)
        row_length = Record.from_bytes(info.record).context or declared_length(model.definition)
        step = info.committed_step if step is None else step
        target = _Target(name=name, model=model, row_length=row_length, session=info.session, step=step)
    instead = "`dcnr session validate` evaluates any session on its own held-out examples"
    if not model.tokenizer:
        raise InvalidData(f"{model} has no tokenizer, expected a language model. {instead}")
    if reason := why_no_kv_cache(analyse(model.definition)):
        raise NotInThisVersion(f"{model} is no causal language model: {reason}. {instead}")
    return target


async def _checkpoints(client: Requests, session: SessionId) -> list[int]:
    return [commit.step for commit in (await AsyncRun(client, session).files()).commits]


async def _evaluate(client: Requests, target: _Target, data: EvalData, options: EvalOptions) -> EvalResult:
    count, is_chat = min(data.count, options.max_examples or data.count), data.manifest.chat is not None
    progress: Callable[[str, int, int], None] = options.on_progress or (lambda *_: None)
    shown: list[Example] = []
    beyond = scored_bytes = 0
    template = target.model.release.chat_template if target.model.release else ""
    tokenizer, reasons = await client.tokenizer_of(target.model.tokenizer), is_chat and reasoning_markers(template, "")

    async def examples(context: int) -> AsyncGenerator[Example]:
        nonlocal beyond, scored_bytes
        number = 0
        async with aclosing(data.examples(client)) as found:
            async for example in found:
                if example.length > context:
                    beyond += 1
                else:
                    if is_chat and len(shown) < options.samples:
                        shown.append(example)
                    scored = without_reasoning(example, tokenizer, template) if reasons else example
                    for start, end in scored.answers():
                        # An answer's end token and the spaces around it belong to the chat template.
                        text = decoded(tokenizer, scored.tokens[start : end - is_chat])
                        scored_bytes += len((text.strip() if is_chat else text).encode())
                    yield scored
                if (number := number + 1) == count:
                    return

    name = target.release or f"{target.session}@{target.step}"
    async with Answers(client, name, options.precision, replicas=min(count, options.max_pnodes or count)) as answers:
        with answers.replicas.used():
            progress(f"loading {target.name}", 0, 0)
            await wait_for_replicas(answers, f"{target.name!r} in {options.precision}", client.limits)
            served = (await answers.model()).context
            context = min(served, options.context or served)
            progress(doing := f"evaluating {target.name}", 0, count)
            async with aclosing(examples(context)) as fitting:
                scores = await score(answers, fitting, lambda done: progress(doing, done + beyond, count))
            if not scores.tokens:
                remedy = "" if is_chat else ": choose shorter rows with --context"
                raise InvalidData(
                    f"every example is longer than the {context:,} tokens that {target.name!r} reads{remedy}"
                )
            samples: tuple[EvalSample, ...] = ()
            if shown:
                progress(f"generating with {target.name}", 0, 0)
                samples = await generate_samples(answers, shown, tokenizer, target.model.release)
    too_long, unanswered = data.left_out
    return EvalResult(
        name=target.name,
        release=target.release,
        session=target.session,
        step=target.step,
        loss=scores.loss,
        perplexity=math.exp(min(scores.loss, _EXPONENT_MOST)),
        exact_match=scores.exact / len(scores.losses) if is_chat else None,
        examples=len(scores.losses),
        tokens=scores.tokens,
        too_long=too_long + beyond,
        unanswered=unanswered,
        pnodes=dict(sorted(scores.pnodes.items())),
        samples=samples,
        bits_per_byte=math.fsum(scores.losses) / math.log(2) / max(scored_bytes, 1),
    )
