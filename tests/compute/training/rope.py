"""Rotary positions as ``transformers`` defines them, one rotation at a time."""

from __future__ import annotations

import math

import torch
from torch import Tensor

from dcnr.model.node_type import Settings, number


def rope_frequencies(settings: Settings) -> Tensor:
    """Angle per position of every rotation, for the settings of an attention or an attention head."""
    size, theta = int(number(settings, "head_dim")), number(settings, "rope_theta")
    plain = [theta ** (-2 * index / size) for index in range(size // 2)]
    if settings.get("rope_scaling") is None:
        return torch.tensor(plain, dtype=torch.float64)
    factor, kind = number(settings, "rope_scaling"), settings["rope_type"]
    if kind == "linear":
        return torch.tensor([frequency / factor for frequency in plain], dtype=torch.float64)
    original = number(settings, "rope_original_len")
    found = []
    for index, frequency in enumerate(plain):
        if kind == "llama3":
            wavelength = 2 * math.pi / frequency
            if wavelength < original / 4:
                share = 1.0
            elif wavelength > original:
                share = 0.0
            else:
                share = (original / wavelength - 1) / 3
        else:
            low, high = (size * math.log(original / beta / 2 / math.pi) / 2 / math.log(theta) for beta in (32, 1))
            low, high = max(math.floor(low), 0), min(math.ceil(high), size - 1)
            share = 1 - min(max((index - low) / (high - low), 0), 1)
        found.append(share * frequency + (1 - share) * frequency / factor)
    return torch.tensor(found, dtype=torch.float64)


def score_factor(settings: Settings) -> float:
    """``transformers`` multiplies the cosines and sines of yarn, and with them queries and keys, by a factor."""
    usual = number(settings, "head_dim") ** -0.5
    if settings.get("rope_type") == "yarn":
        usual *= (0.1 * math.log(number(settings, "rope_scaling")) + 1) ** 2
    given = settings.get("scale")
    assert given is None or isinstance(given, float)
    return given if given is not None and not math.isclose(given, usual) else usual
