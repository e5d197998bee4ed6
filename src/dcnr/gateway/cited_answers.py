"""Streams an answer from excerpts: the model's text with citations, and the list that it rests on."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from dcnr.completions.request import CompletionParams
from dcnr.completions.text_stream import TextChunk
from dcnr.documents.content.quotation import Quotation
from dcnr.documents.grounding.citations import Citer
from dcnr.documents.grounding.quoting import quotation_markdown
from dcnr.gateway.generation import GenerationRequest
from dcnr.inference_types import LENGTH, STOP


async def cited_answer(
    stream: AsyncGenerator[TextChunk], generation: GenerationRequest, params: CompletionParams, citer: Citer
) -> AsyncGenerator[TextChunk]:
    """Yields one completion with citations. If its first sentence rests on a list, decoding ends there, and the list follows."""
    used_tokens, last_token = 0, -1
    async with aclosing(stream) as chunks:
        async for chunk in chunks:
            used_tokens += chunk.tokens
            last_token = chunk.token_ids[-1] if chunk.token_ids else last_token
            text = citer.push(chunk.text)
            is_stopped = generation.has_stop and last_token not in generation.model.ends
            if chunk.finish:
                text += citer.finish(may_quote=chunk.finish == STOP and not is_stopped)
            if citer.quotation is None:
                yield replace(chunk, text=text)
                continue
            room_tokens = params.max_tokens - used_tokens
            citer.quotation, quoted, finish = await _fitted(generation, citer.quotation, room_tokens, params.stop)
            yield replace(chunk, text=text + quoted, finish=finish)
            return


async def _fitted(
    generation: GenerationRequest, whole: Quotation, room_tokens: int, stop: tuple[str, ...]
) -> tuple[Quotation | None, str, str]:
    """Returns the longest beginning of a quotation that fits and has no stop string, with its text and the finish reason."""
    fitted: Quotation | None = None
    fitted_text, finish = "", STOP
    fitting, too_many, count = 0, len(whole.sentences) + 1, len(whole.sentences)
    while count > fitting:  # A bisection that begins with the whole list, which needs no link.
        part = Quotation(whole.sentences[:count], is_cut=whole.is_cut or count < len(whole.sentences))
        text = quotation_markdown(part, generation.citable or (), generation.language, generation.passage_url)
        if any(string in text for string in stop):
            too_many, finish = count, STOP
        elif len(await generation.model.tokenizer.tokenize(text, begins=False)) > room_tokens:
            too_many, finish = count, LENGTH
        else:
            fitting, fitted, fitted_text = count, part, text
        count = (fitting + too_many) // 2
    return fitted, fitted_text, finish
