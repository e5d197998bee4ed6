"""Generates a model's answers to a few chat examples, for people to read beside the expected ones."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from dcnr.client.evaluation.answers import without_reasoning
from dcnr.client.evaluation.results import EvalSample
from dcnr.client.inference import Answers
from dcnr.client.ports import Tokenizer
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.inference.chat.output import has_thinking_switch
from dcnr.compute.inference.detokenizer import decoded
from dcnr.compute.inference.special_tokens import end_tokens, named_tokens
from dcnr.errors import UsageError
from dcnr.model.recipe.chat import Example
from dcnr.model.requests import Sampling
from dcnr.protocol.session.release import Release

ANSWER_TOKENS = 48
"""Longest answer of a sample: a few lines, which take a small model some seconds on one core."""
_QUESTION = "DCNRQUESTION"


async def generate_samples(
    answers: Answers, examples: Sequence[Example], tokenizer: Tokenizer, release: Release | None
) -> tuple[EvalSample, ...]:
    """Decodes greedily after the first prompt and any reasoning of each example. ``release`` has the model's chat template and end tokens."""
    generation, template = ({}, "") if release is None else (release.generation, release.chat_template)
    ends = end_tokens(generation, tokenizer.added, tokenizer.separator, template)
    named = named_tokens(generation, tokenizer.added, template)
    modes = ({"enable_thinking": False}, {"enable_thinking": True}) if has_thinking_switch(template) else ({},)
    arounds = [await _around_question(template, {**named, **mode}) for mode in modes]

    async def sample(example: Example) -> EvalSample:
        asked, _ = next(example.answers())
        start, end = next(without_reasoning(example, tokenizer, template).answers())
        prompt, (*expected, last) = example.tokens[:start], example.tokens[start:end]
        stop = (*ends, last)
        stream = answers.stream(prompt, max_tokens=ANSWER_TOKENS, sampling=Sampling(temperature=0.0), stop=stop)
        tokens = [token async for chunk in stream for token in chunk.tokens]
        question = decoded(tokenizer, prompt[:asked])
        before, after = next((around for around in arounds if question.endswith(around[1])), arounds[0])
        question = question.removesuffix(after)
        return EvalSample(
            question=(question.rpartition(before)[2] if before.strip() else question).strip(),
            expected=decoded(tokenizer, expected),
            answer=decoded(tokenizer, [token for token in tokens if token not in stop]),
            complete=any(token in stop for token in tokens),
        )

    return tuple(await asyncio.gather(*map(sample, examples)))


async def _around_question(template: str, variables: Mapping[str, object]) -> tuple[str, str]:
    """The texts that a chat template writes before and after the last question of any prompt. Datasets only keep the prompts' tokens."""
    question = {"role": "user", "content": _QUESTION}
    earlier = [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]
    async with ChatTemplates() as templates:
        try:
            texts = [await templates.render(template, chat, variables) for chat in ([question], [*earlier, question])]
        except UsageError:
            return "", ""
    (before, _, after), (later, _, _) = (text.partition(_QUESTION) for text in texts)
    while not later.endswith(before):
        before = before[1:]
    return before, after
