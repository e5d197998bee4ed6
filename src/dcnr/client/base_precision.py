"""Fits a new session to the PNodes of a network. LoRA's base precision is the one default that depends on them, and the recipe records it."""

from __future__ import annotations

import socket
from collections.abc import Iterable

from dcnr.base.installation import FLOAT_TRAINING, torch_missing
from dcnr.base.platform.machine_name import alias
from dcnr.model.int8_base import why_no_int8_base
from dcnr.model.lora import FLOAT32, INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import LORA_INT8, MIXED, PORTABLE, Recipe
from dcnr.protocol.messages import NodeInfo
from dcnr.protocol.session.light_pnodes import is_light


def check_own_pnodes(nodes: Iterable[NodeInfo]) -> None:
    """Raises :class:`Unavailable` if a session that needs torch would wait for ever, because all PNodes run here and have none."""
    offers = [node.capabilities for node in nodes if node.colour != "gone"]
    if offers and all(is_light(one) and one.hostname in (socket.gethostname(), alias()) for one in offers):
        raise torch_missing(FLOAT_TRAINING)


def with_base_precision(recipe: Recipe, written: Model, nodes: Iterable[NodeInfo] = ()) -> tuple[LoRA | None, str]:
    """Returns the recipe's LoRA with a base precision, and a line that says which and why; '' = the user has chosen it, or there is no LoRA.

    ``nodes`` are the network's PNodes; without them, all are assumed to have the native kernels.
    """
    if recipe.lora is None or recipe.lora.base_precision is not None:
        return recipe.lora, ""
    if recipe.exact in (PORTABLE, MIXED):
        reason = f"a {recipe.exact} session computes with torch"
    elif (recipe.optimizer.kind, recipe.optimizer.muon_dtype) == ("muon", "bfloat16"):
        reason = "muon_dtype is bfloat16"
    else:
        reason = why_no_int8_base(written) or _why_no_kernels(nodes)
    precision = FLOAT32 if reason else INT8
    if written.gguf and not reason:
        reason = "that gives equal bits on every CPU. It does not convert GGUF weights, which are read as they are"
    reason = reason or "it is faster, needs less memory, and gives equal bits on every CPU"
    return recipe.lora.on_base(precision), f"{precision}, because {reason}"


def _why_no_kernels(nodes: Iterable[NodeInfo]) -> str:
    """Returns why no PNode could update or audit a session on an int8 base; '' = one could, or none is connected."""
    usable = (node for node in nodes if not (node.colour == "gone" or node.quarantine or node.excluded or node.leaving))
    offers = [node.capabilities for node in usable if not node.untrusted]
    if offers and not any(LORA_INT8 in offer.features for offer in offers):
        return "no trusted PNode has the native kernels"
    return ""
