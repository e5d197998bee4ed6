"""Streams the text of an outcome: the model's with citations and the list that it rests on, or a fixed one."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import replace

from dcnr.answers.outcome import Outcome
from dcnr.completions.request import CompletionParams
from dcnr.completions.text_stream import TextChunk
from dcnr.documents.content.quotation import Quotation, without_quotation
from dcnr.documents.grounding.citations import Citer
from dcnr.documents.grounding.quoting import quotation_markdown
from dcnr.documents.language.detection import reply
from dcnr.inference_types import LENGTH, STOP


class CitedText:
    """One completion of an outcome. ``passage_url`` gives the link to a passage with an id."""

    def __init__(self, outcome: Outcome, passage_url: Callable[[str], str]) -> None:
        self._outcome, self._passage_url = outcome, passage_url
        self._model, self._excerpts = outcome.prompt.conversation.model, outcome.citable
        self.citer = Citer(self._excerpts, outcome.language, quotes=outcome.quotes)

    def fixed(self) -> str:
        """Returns the text of a correction or of a declined answer."""
        correction = self._outcome.correction
        if correction is None:
            return reply("declined", self._outcome.language)
        text = correction.answer
        if correction.quotation:
            text += self._markdown(correction.quotation)
        # This only finds the supporting words: a reviewed text stays as it is.
        self.citer.push(without_quotation(text))
        self.citer.finish()
        self.citer.quotation = correction.quotation
        return text

    async def stream(
        self, completion: AsyncGenerator[TextChunk], params: CompletionParams, *, has_stop: bool
    ) -> AsyncGenerator[TextChunk]:
        """Yields the model's ``completion`` with citations. If its first sentence rests on a list, decoding ends there, and the list
        follows. ``has_stop``: the request has stop strings or stop tokens of its own."""
        citer, used_tokens, last_token = self.citer, 0, -1
        async with aclosing(completion) as chunks:
            async for chunk in chunks:
                used_tokens += chunk.tokens
                last_token = chunk.token_ids[-1] if chunk.token_ids else last_token
                text = citer.push(chunk.text)
                is_stopped = has_stop and last_token not in self._model.ends
                if chunk.finish:
                    text += citer.finish(may_quote=chunk.finish == STOP and not is_stopped)
                if citer.quotation is None:
                    yield replace(chunk, text=text)
                    continue
                room_tokens = params.max_tokens - used_tokens
                citer.quotation, quoted, finish = await self._fitted(citer.quotation, room_tokens, params.stop)
                yield replace(chunk, text=text + quoted, finish=finish)
                return

    async def _fitted(
        self, whole: Quotation, room_tokens: int, stop: tuple[str, ...]
    ) -> tuple[Quotation | None, str, str]:
        """Returns the longest beginning of a quotation that fits and has no stop string, with its text and the finish reason."""
        fitted: Quotation | None = None
        fitted_text, finish = "", STOP
        fitting, too_many, count = 0, len(whole.sentences) + 1, len(whole.sentences)
        while count > fitting:  # A bisection that begins with the whole list, which needs no link.
            part = Quotation(whole.sentences[:count], is_cut=whole.is_cut or count < len(whole.sentences))
            text = self._markdown(part)
            if any(string in text for string in stop):
                too_many, finish = count, STOP
            elif len(await self._model.tokenizer.tokenize(text, begins=False)) > room_tokens:
                too_many, finish = count, LENGTH
            else:
                fitting, fitted, fitted_text = count, part, text
            count = (fitting + too_many) // 2
        return fitted, fitted_text, finish

    def _markdown(self, quotation: Quotation) -> str:
        return quotation_markdown(quotation, self._excerpts, self._outcome.language, self._passage_url)
