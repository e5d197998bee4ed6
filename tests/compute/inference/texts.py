"""Weights and texts for decoders in tests."""

from __future__ import annotations

import numpy as np
import torch

from dcnr.compute.training.module import to_torch
from dcnr.model.graph import Definition


def module_of(definition: Definition) -> torch.nn.Module:
    """The training program's arithmetic, with weights so large that every part has an influence on the logits."""
    module = to_torch(definition, seed=1).eval()
    with torch.no_grad():
        for parameter in module.parameters():
            if parameter.dim() > 1:
                parameter *= 3.0
            else:
                parameter += torch.linspace(-0.3, 0.3, len(parameter))
    return module


def weights_of(definition: Definition) -> dict[str, np.ndarray]:
    return {name: tensor.detach().float().numpy() for name, tensor in module_of(definition).state_dict().items()}


def text_of(definition: Definition, length: int) -> list[int]:
    vocabulary = next(node.config["vocab_size"] for node in definition.nodes if node.type == "embedder")
    return torch.randint(0, vocabulary, (length,), generator=torch.Generator().manual_seed(2)).tolist()
