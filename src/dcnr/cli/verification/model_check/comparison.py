"""Compares the tokens, chat prompts, hidden states and logits of an imported model with those of ``transformers``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path
from pydoc_data.topics import topics
from typing import Any

import torch
import transformers
from jinja2 import TemplateError
from torch import Tensor

from dcnr.base.installation import pip_command
from dcnr.cli.verification.model_check import in_dcnr, in_transformers
from dcnr.client.ports import Progress
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.text.tokenizer import Tokenizer, load_tokenizer
from dcnr.compute.formats.importing import Folder
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.serving_class import backend_for
from dcnr.compute.inference.special_tokens import named_tokens
from dcnr.errors import Unavailable
from dcnr.model.analysis import analyse

_COMPARED = 256
"""Number of evenly spaced positions whose hidden states and logits are kept."""
_TOLERANCES = {"float32": (1e-3, 0.9), "int8": (0.25, 0.5)}
"""Largest relative error of hidden states and logits, and the share of the positions that must be within it. Where two experts nearly
tie, rounding changes a token's choice: rarely in float32, and often in int8."""
_TOKEN_STRIDE = 7919
"""A prime that spreads the input of a model without a tokenizer over its vocabulary."""
_NAN_ERROR = 1e30
"""The error that is reported in place of NaN, which would pass a comparison with the tolerance."""
_LEAST_STD = 1e-30
"""Lower bound of a standard deviation by which an error is divided."""
_PROSE = "".join(topics[name] for name in ("objects", "naming", "exceptions", "types"))
"""English text that every Python has: a part of its documentation."""
_TEXTS = (
    _PROSE,
    " It's 1234567.89\r\n\n\tif  x:\n",
    "नमस्ते दुनिया สวัสดีครับ 你好，世界 Привет مرحبا",
    "Cafe\u0301 café 👩\u200d💻 DON'T",
)
_QUESTION = {"role": "user", "content": "What is the weather in Oslo?"}
_TOOL = {"name": "weather", "description": "Looks it up.", "parameters": {"type": "object", "properties": {}}}
_CHATS: tuple[dict[str, Any], ...] = (
    {"messages": [_QUESTION]},
    {"messages": [{"role": "system", "content": "Be brief."}, _QUESTION], "enable_thinking": False},
    {"messages": [_QUESTION, {"role": "assistant", "content": "It rains."}, _QUESTION]},
    {"messages": [_QUESTION], "tools": [{"type": "function", "function": _TOOL}]},
)


def compare(folder: Path, model: Folder, backend: Backend, progress: Progress) -> dict[str, Any]:
    """Returns the results for ``tokenizer``, ``chat_template``, ``float32`` and ``int8``, each with the key ``passed``, or ``None`` if the
    model has no such part. The text fills the model's context."""
    transformers.logging.set_verbosity_error()
    network, results = analyse(model.definition), dict.fromkeys(("tokenizer", "chat_template"))
    length, vocabulary = network.vnodes[network.results[0].node_id].outputs[0].shape
    tokens = [position * _TOKEN_STRIDE % vocabulary for position in range(length)]
    if tokenizer := model.tokenizer and load_tokenizer(model.tokenizer):
        tokens = (tokenizer.encode_prompt(_PROSE, begins=True) * length)[:length]
    kept = torch.linspace(0, length - 1, min(length, _COMPARED)).round().long()
    try:
        theirs = transformers.AutoTokenizer.from_pretrained(folder, trust_remote_code=False) if tokenizer else None
        expected = in_transformers.hidden_states(folder, tokens, kept, partial(progress, "transformers"))
    except (ValueError, KeyError, TypeError, AttributeError) as error:  # Usually, transformers is older than the model.
        raise Unavailable(
            f"transformers cannot run the model: {error}. Try {pip_command('--upgrade', 'transformers')}"
        ) from error
    if tokenizer:
        results |= _compare_texts(model, tokenizer, theirs)
    backend = backend_for(network, backend)
    for path, compute in (("float32", in_dcnr.in_torch), ("int8", partial(in_dcnr.on_kernels, backend))):
        states = in_dcnr.hidden_states(network, model, tokens, kept, compute)
        results[path] = _deviation(path, states, expected, progress)
    kernels = backend.target.cpu if backend.target else f"none, but torch: {backend.fallback}"
    return results | {"tokens": length, "kernels": kernels}


def _deviation(path: str, states: Iterable[Tensor], expected: Sequence[Tensor], progress: Progress) -> dict[str, Any]:
    tolerance, share = _TOLERANCES[path]
    errors: dict[str, float] = {}
    names = ("embedding", *(f"block {number}" for number in range(len(expected) - 2)), "logits")
    for name, ours, theirs in zip(names, states, expected, strict=True):
        # Standard deviations, because a constant that is added to all logits means nothing.
        relative = (ours - theirs).std(-1) / theirs.std(-1).clamp(min=_LEAST_STD)
        errors[name] = relative.nan_to_num(_NAN_ERROR).quantile(share).item()
        progress(path, len(errors), len(expected))
    first = next((name for name, error in errors.items() if error > tolerance), None)
    logprobs = ((p.log_softmax(0), q.log_softmax(0)) for p, q in zip(ours, theirs, strict=True))
    divergences = [q.exp() @ (q - p) for p, q in logprobs]
    return {
        "passed": first is None,
        "first_deviation": first,
        "tolerance": tolerance,
        "relative_errors": errors,
        "max_logit_error": (ours - theirs).abs_().max().nan_to_num(_NAN_ERROR).item(),
        "kl_divergence": torch.stack(divergences).mean().nan_to_num(_NAN_ERROR).clamp(min=0).item(),
        "top1_agreement": (ours.argmax(-1) == theirs.argmax(-1)).float().mean().item(),
    }


def _compare_texts(model: Folder, ours: Tokenizer, theirs: Any) -> dict[str, Any]:
    async def our_prompts() -> list[str | None]:
        named = named_tokens(model.generation, ours.added, model.chat_template)
        async with ChatTemplates() as templates:
            texts = await templates.render_all(model.chat_template, [named | chat for chat in _CHATS])
        return [text if isinstance(text, str) else None for text in texts]

    def their_prompt(messages: Any, **variables: Any) -> str | None:
        try:
            return str(theirs.apply_chat_template(messages, tokenize=False, add_generation_prompt=True, **variables))
        except TemplateError:  # Some templates refuse a system message, for example.
            return None

    prompts = [their_prompt(**chat) for chat in _CHATS] if theirs.chat_template else []
    texts = (*_TEXTS, *filter(None, prompts))
    return {
        "tokenizer": _agreement(ours.encode_prompts(texts, begins=True), [theirs.encode(text) for text in texts]),
        "chat_template": _agreement(asyncio.run(our_prompts()), prompts) if prompts else None,
    }


def _agreement(ours: Sequence[Any], theirs: Sequence[Any]) -> dict[str, Any]:
    different = [number for number, (one, other) in enumerate(zip(ours, theirs, strict=True), 1) if one != other]
    return {"passed": not different, "samples": len(ours), "different": different}
