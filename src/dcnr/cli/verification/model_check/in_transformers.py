"""Runs a checkpoint in ``transformers``, whose own renaming and conversion rules decide which tensor is which weight."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from copy import deepcopy
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import torch
import transformers
from torch import Tensor
from transformers.conversion_mapping import get_model_conversion_mapping
from transformers.core_model_loading import WeightConverter, WeightRenaming, dot_natural_key, rename_source_key

from dcnr.cli.verification.model_check.lazy_weights import LazyWeight, as_tensor
from dcnr.compute.formats.weight_files import stored_tensors
from dcnr.errors import InvalidData


@torch.no_grad()
def hidden_states(
    folder: Path, tokens: Sequence[int], kept: Tensor, on_block: Callable[[int, int], None]
) -> list[Tensor]:
    """Returns the input of each block, the output of the last one, and the logits, at the positions ``kept`` and in float32."""
    model, states = _lazy_model(folder), []
    blocks = next(child for child in model.get_decoder().children() if isinstance(child, torch.nn.ModuleList))

    def record(_block: Any, inputs: Any, output: Any) -> None:
        states.append((output[0] if isinstance(output, tuple) else output)[0, kept])
        on_block(len(states) - 1, len(blocks))

    blocks[0].register_forward_pre_hook(lambda _block, inputs: states.append(inputs[0][0, kept]))
    for block in blocks:
        block.register_forward_hook(record)
    logits = model(input_ids=torch.tensor([tokens]), use_cache=False, logits_to_keep=kept).logits
    return [*states, logits[0]]


def _lazy_model(folder: Path) -> Any:
    """Builds the model as ``from_pretrained`` does, but with a :class:`LazyWeight` for every tensor of its state dict."""
    config = transformers.AutoConfig.from_pretrained(folder, trust_remote_code=False)
    wrapped = config.get_text_config() is not config
    auto: Any = transformers.AutoModelForImageTextToText if wrapped else transformers.AutoModelForCausalLM
    with torch.device("meta"):
        model = auto.from_config(config, dtype=torch.float32, experts_implementation="eager", trust_remote_code=False)
    state, load = model.state_dict(), _loader(model, folder)
    for name, buffer in list(model.named_buffers()):
        owner, _, last = name.rpartition(".")
        setattr(model.get_submodule(owner), last, torch.zeros_like(buffer, device="cpu"))
    model.initialize_weights()  # This computes the buffers that no file has, such as the frequencies of RoPE.
    for name, meta in state.items():
        owner, _, last = name.rpartition(".")
        module = model.get_submodule(owner)
        tensors = module._buffers if last in module._buffers else module._parameters
        tensors[last] = LazyWeight(meta, partial(load, name))
    return model.eval()


def _loader(model: Any, folder: Path) -> Callable[[str], Tensor]:
    """Returns a function that reads a tensor of the model's state dict from the files."""
    stored, state, rules = stored_tensors(folder)[0], model.state_dict(), get_model_conversion_mapping(model)
    renamings = [rule for rule in rules if isinstance(rule, WeightRenaming)]
    converters = [rule for rule in rules if isinstance(rule, WeightConverter)]
    sources: defaultdict[str, list[tuple[str, str | None]]] = defaultdict(list)
    for key in sorted(stored, key=dot_natural_key):
        name, pattern = rename_source_key(key, renamings, converters, model.base_model_prefix, state)
        if name not in state and key in state:
            name, pattern = key, None
        sources[name].append((key, pattern))

    @lru_cache(maxsize=2)  # The experts of a block read their two tensors in turns.
    def load(name: str) -> Tensor:
        found = sources[name] or sources[model.all_tied_weights_keys.get(name)]
        if not found:
            raise InvalidData(f"transformers finds no tensor for its weight {name}")
        first_key, first_pattern = found[0]
        if first_pattern is None:
            return as_tensor(stored[first_key].read())
        converter: Any = deepcopy(next(rule for rule in converters if first_pattern in rule.source_patterns))
        for key, pattern in found:
            converter.add_tensor(name, key, pattern, as_tensor(stored[key].read()))
        converted: Tensor = converter.convert(name, model=model, config=model.config)[name]
        return converted

    return load
