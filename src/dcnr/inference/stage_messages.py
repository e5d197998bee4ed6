"""What the processes with the parts of a model tell each other: the rows of a step with the tensors between VNodes, and the tokens."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import torch
from torch import Tensor

from dcnr.compute.backend import view
from dcnr.ids import VNodeId
from dcnr.inference.engine import Work
from dcnr.inference.logits import Chosen, Question
from dcnr.protocol.inference import Sampling, TokenLogprobs

Value = tuple[VNodeId, int]
"""An output slot of a VNode."""
_LENGTH = 8


def pack_work(group: int, work: Work, values: Mapping[Value, Tensor]) -> bytes:
    """``group``: of answers. Each has one step on its way."""
    head: dict[str, Any] = {
        "group": group,
        "work": asdict(work),
        "values": [[*key, *value.shape] for key, value in values.items()],
    }
    for question in head["work"]["questions"]:
        if not question["suppressed"]:  # Version 0.2.0 does not know the field.
            del question["suppressed"]
    text = json.dumps(head, separators=(",", ":")).encode()
    return b"".join(
        (len(text).to_bytes(_LENGTH, "little"), text, *(view(value.contiguous()) for value in values.values()))
    )


def unpack_work(data: bytes) -> tuple[int, Work, dict[Value, Tensor]]:
    at = _LENGTH + int.from_bytes(data[:_LENGTH], "little")
    head = json.loads(data[_LENGTH:at])
    work = head["work"]
    work["questions"] = [
        Question(**(question | {"sampling": Sampling(**question["sampling"])})) for question in work["questions"]
    ]
    values = {}
    for vnode, slot, *shape in head["values"]:
        value = torch.empty(shape)
        size = 4 * math.prod(shape)
        view(value)[:] = data[at : at + size]
        values[VNodeId(vnode), slot] = value
        at += size
    return head["group"], Work(**work), values


def pack_chosen(group: int, chosen: Sequence[Chosen]) -> bytes:
    found = [(token, None if score is None else asdict(score)) for token, score in chosen]
    return json.dumps([group, found], separators=(",", ":")).encode()


def unpack_chosen(data: bytes) -> tuple[int, list[Chosen]]:
    group, found = json.loads(data)
    return group, [(token, None if score is None else _score(score)) for token, score in found]


def _score(found: dict[str, object]) -> TokenLogprobs:
    return TokenLogprobs(**{name: tuple(value) if isinstance(value, list) else value for name, value in found.items()})  # type: ignore[arg-type]
