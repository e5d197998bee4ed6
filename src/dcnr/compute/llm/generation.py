"""Runs the completions of one call of ``generate`` or ``chat``, and turns their chunks into outputs."""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from contextlib import closing

from dcnr.base.limits import LIMITS
from dcnr.base.platform.loop_thread import LoopThread
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.compute.completions.ports import LanguageModel
from dcnr.compute.completions.text_stream import TextChunk, complete, interleave
from dcnr.compute.llm.outputs import RequestOutput, completion_output
from dcnr.compute.llm.requests import Request

_WINDOW = 2 * LIMITS.max_num_seqs
"""Completions that the engine gets at once: enough to refill its batch, while the cost of a step does not grow with the prompts."""


class Generation:
    """Validated requests, which run when :meth:`results` or :meth:`deltas` asks for their outputs."""

    def __init__(self, model: LanguageModel, requests: Sequence[Request], loop: LoopThread) -> None:
        self._model, self._requests, self._loop = model, requests, loop
        self._unfinished = [len(request.completions) for request in requests]
        """The number of each request's completions that have not ended."""

    def results(self, show_progress: bool) -> list[RequestOutput]:
        """Waits for all completions, and returns the output of each request."""
        texts = [dict.fromkeys(range(count), TextChunk()) for count in self._unfinished]
        done, total = 0, sum(self._unfinished)
        bar = progress_bar(status=True, enabled=show_progress and total > 1)
        with bar as update, closing(self._chunks()) as chunks:
            for number, index, chunk in chunks:
                texts[number][index] = texts[number][index].merged(chunk)
                if chunk.finish:
                    done += 1
                update(f"{done} of {total} completions", done, total)
        return [self._output(number, whole) for number, whole in enumerate(texts)]

    def deltas(self) -> Generator[RequestOutput]:
        """Yields what is new of one completion at a time."""
        with closing(self._chunks()) as chunks:
            for number, index, chunk in chunks:
                yield self._output(number, {index: chunk})

    def _chunks(self) -> Generator[tuple[int, int, TextChunk]]:
        """Yields each chunk after the number of its request and the index of its completion."""
        places = [(number, index) for number, count in enumerate(self._unfinished) for index in range(count)]
        streams = [complete(self._model, self._requests[number].completions[index]) for number, index in places]
        with closing(self._loop.iterate(interleave(streams, None, _WINDOW))) as chunks:
            for stream, chunk in chunks:
                number, index = places[stream]
                if chunk.finish:
                    self._unfinished[number] -= 1
                yield number, index, chunk

    def _output(self, number: int, chunks: Mapping[int, TextChunk]) -> RequestOutput:
        request, tokenizer = self._requests[number], self._model.tokenizer
        scored = request.completions[0].logprobs >= 0
        return RequestOutput(
            request_id=str(number),
            prompt=request.text,
            prompt_token_ids=request.tokens,
            outputs=[
                completion_output(index, chunk, tokenizer, with_logprobs=scored) for index, chunk in chunks.items()
            ],
            finished=not self._unfinished[number],
        )
