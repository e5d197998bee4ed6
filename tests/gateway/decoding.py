"""A model that really computes, in this process."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import torch
from safetensors.numpy import load

from dcnr.huggingface import read_pretrained
from dcnr.inference.decoder import Decoder
from dcnr.inference.sampler import Sampler, draw, logprobs
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.protocol.inference import LENGTH, STOP, Sampling, TokenLogprobs
from tests.gateway.serving import Model, Piece, tokenizer


@dataclass(kw_only=True)
class Computed(Model):
    """The model in a folder of ``transformers``, whose tokenizer is that of the tests."""

    folder: Path

    def __post_init__(self) -> None:
        read = read_pretrained(self.folder)
        weights: dict[str, torch.Tensor] = {}
        for vnode, data in read.weights():
            weights |= {
                f"{vnode}.{name.removeprefix('param.')}": torch.tensor(value) for name, value in load(data).items()
            }
        self.decoder = Decoder(rewritten(analyse(read.definition), SERVING), weights, precision="float32")
        self.context = self.decoder.context

    async def stream(
        self, prompt: Sequence[int], *, max_tokens: int, sampling: Sampling, seed: int | None, **settings: Any
    ) -> AsyncGenerator[Piece]:
        top, size = settings["logprobs"], tokenizer().vocab

        def scored(logits: torch.Tensor, tokens: Sequence[int]) -> tuple[TokenLogprobs, ...]:
            return tuple(logprobs(logits, tokens, top, size))

        sampler = Sampler(**asdict(sampling) | {"seed": seed or 0}, prompt=prompt)
        self.decoder.free(0)
        (logits,) = self.decoder.step([(0, position, token) for position, token in enumerate(prompt)])
        if settings["prompt_logprobs"]:
            yield Piece(prompt_logprobs=scored(logits[:-1], prompt[1:]))
        for count in range(1, max_tokens + 1):
            position = len(prompt) + count - 1
            [token] = draw(logits[-1:], [sampler], [position], size)
            sampler.add(token)
            finish = STOP if token in settings["stop"] else LENGTH if count == max_tokens else ""
            yield Piece(tokens=(token,), logprobs=scored(logits[-1:], [token]) if top >= 0 else (), finish=finish)
            if finish:
                return
            (logits,) = self.decoder.step([(0, position, token)])
