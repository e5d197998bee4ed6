"""``/v1/completions``: text completion and, with ``echo``, the prompt logprobs that evaluation harnesses need."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from starlette.requests import Request
from starlette.responses import Response

from dcnr.compute.completions.parameters import TEXT_MAX_TOKENS, read_completions
from dcnr.compute.completions.ports import Tokenizer
from dcnr.compute.completions.prompts import read_prompts
from dcnr.compute.completions.structured import read_structure
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.gateway.generation import gateway_of, read_generation, read_request
from dcnr.gateway.responding import respond
from dcnr.gateway.routes import MODEL_USERS, Route
from dcnr.gateway.tokenization import finite, token_text
from dcnr.gateway.writing import ChoiceFormat, ChoiceWriter
from dcnr.model.requests import TokenLogprobs


async def _complete(request: Request) -> Response:
    gateway = gateway_of(request)
    fields, model = await read_request(request)
    prompts = await read_prompts(fields, model, gateway.limits.http_answers)
    echo = fields.flag("echo")
    scored = fields.get("logprobs") is not None and fields.get("logprobs") is not False  # Some clients write false.
    structure = await read_structure(fields, fields.fields("response_format"), model, gateway.limits)
    completions = await read_completions(
        fields,
        model,
        prompts,
        structure,
        gateway.grammars,
        gateway.limits,
        name="prompt",
        max_tokens=TEXT_MAX_TOKENS,
        logprobs=fields.integer("logprobs", 0, 0, gateway.limits.http_logprobs) if scored else -1,
        prompt_logprobs=echo and scored,
    )
    generation = read_generation(fields, model, prompts, structure, completions)
    texts = [_Formatter(model.tokenizer, params.prompt, echo=echo, scored=scored) for params in generation.completions]
    choice_format = ChoiceFormat(
        prefix="cmpl",
        kind="text_completion",
        chunk_kind="text_completion",
        choice=lambda number, part: texts[number].choice(number, part),
        chunk=lambda number, part, first: texts[number].choice(number, part),
    )
    return await respond(generation, ChoiceWriter(gateway, fields, choice_format))


class _Formatter:
    """Formats one completion as entries of ``choices``, with its prompt before it if ``echo`` is set."""

    def __init__(self, tokenizer: Tokenizer, prompt: Sequence[int], *, echo: bool, scored: bool) -> None:
        self._tokenizer = tokenizer
        self._scored = scored
        self._echoed = tokenizer.raw(prompt).decode(errors="replace") if echo else ""
        self._start = len(self._echoed)
        """Character offset at which the completion begins, after the echoed prompt."""
        self._waiting = list(prompt[:1]) if echo else []
        """With ``echo``, the prompt's first token until it is in the response's ``logprobs``: the engine sends no logprob for it."""
        self._offset = 0
        """Character offset (``text_offset``) of the next token of the echoed prompt whose logprob is to be written."""

    def choice(self, number: int, part: TextChunk) -> dict[str, Any]:
        """Formats the next chunk, or the whole completion."""
        logprobs = self._logprobs(part) if self._scored else None
        text, self._echoed = self._echoed + part.text, ""
        return {"index": number, "text": text, "logprobs": logprobs, "finish_reason": part.finish or None}

    def _logprobs(self, part: TextChunk) -> dict[str, Any]:
        first = [(token, None, None, self._advance_offset(token)) for token in self._waiting]
        self._waiting = []
        scored = [(item, self._advance_offset(item.token)) for item in part.prompt_logprobs]
        scored += [(item.logprobs, self._start + item.start) for item in part.scored]
        rows = [*first, *((item.token, finite(item.logprob), self._top(item), offset) for item, offset in scored)]
        return {
            "tokens": [token_text(self._tokenizer, token) for token, _, _, _ in rows],
            "token_logprobs": [logprob for _, logprob, _, _ in rows],
            "top_logprobs": [top for _, _, top, _ in rows],
            "text_offset": [offset for _, _, _, offset in rows],
        }

    def _advance_offset(self, token: int) -> int:
        """Returns the character offset of the prompt's next token. Tokens with part of a character have that character's offset."""
        offset = self._offset
        self._offset += len(self._tokenizer.raw((token,), begins=False).decode(errors="ignore"))
        return offset

    def _top(self, scored: TokenLogprobs) -> dict[str, float]:
        """The ``top_logprobs`` of one position. Of tokens with the same text, the more probable one counts. The chosen token is included,
        with exactly its value in ``token_logprobs``: lm-eval compares them."""
        entries = {token_text(self._tokenizer, scored.token): finite(scored.logprob)}
        for token, logprob in zip(scored.top_tokens, scored.top_logprobs, strict=True):
            if token != scored.token:
                name = token_text(self._tokenizer, token)
                entries[name] = max(finite(logprob), entries.get(name, finite(logprob)))
        return entries


ROUTES = (Route("/v1/completions", _complete, MODEL_USERS, methods=["POST"]),)
