"""A model that really computes, in this process."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from dataclasses import dataclass, replace
from pathlib import Path

from safetensors.numpy import load

from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.formats import read_pretrained
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.sampler import TokenQuery, process_logits
from dcnr.model.analysis import analyse
from dcnr.model.requests import LENGTH, STOP
from dcnr.model.rewrite import SERVING, rewritten
from tests.gateway.serving import Model, Piece, tokenizer


@dataclass(kw_only=True)
class Computed(Model):
    """The model in a folder of ``transformers``, whose tokenizer is that of the tests."""

    folder: Path

    def __post_init__(self) -> None:
        read = read_pretrained(self.folder)
        weights = {}
        for vnode, data in read.weights():
            weights |= {f"{vnode}.{name.removeprefix('param.')}": value for name, value in load(data).items()}
        self.decoder = Decoder(rewritten(analyse(read.definition), SERVING), weights, precision="float32")
        self.context = self.decoder.context

    async def stream(self, params: CompletionParams) -> AsyncGenerator[Piece]:
        prompt, max_tokens, sampling, seed = params.prompt, params.max_tokens, params.sampling, params.seed
        top, size, text = params.logprobs, tokenizer().vocab, list(prompt)
        query = TokenQuery(
            position=0, known=-1, logprobs=top, sampling=replace(sampling, seed=seed or 0), prompt=prompt
        )
        (logits,) = self.decoder.step([(0, position, token) for position, token in enumerate(prompt)])
        if params.prompt_logprobs:
            known = [replace(query, known=token) for token in prompt[1:]]
            yield Piece(
                prompt_logprobs=tuple(
                    score for _, score in process_logits(logits[:-1], known, size, self.decoder.backend)
                )
            )
        for count in range(1, max_tokens + 1):
            query = replace(query, position=len(text), answer=text[len(prompt) :])
            ((token, score),) = process_logits(logits[-1:], [query], size, self.decoder.backend)
            finish = STOP if token in params.stop_tokens else LENGTH if count == max_tokens else ""
            yield Piece(tokens=(token,), logprobs=(score,) if score else (), finish=finish)
            if finish:
                return
            (logits,) = self.decoder.step([(0, len(text), token)])
            text.append(token)
