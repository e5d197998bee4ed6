"""Decides which metrics apply to a model: accuracy, top-k accuracy, perplexity, and throughput in tokens or in examples."""

from __future__ import annotations

from math import exp
from typing import Final

from dcnr.model.graph import CostSpec, Definition, Node
from dcnr.model.model import Model

TOP_K: Final = 5
"""Default k of the top-k accuracy that is reported for classifiers with many classes."""
CLASSES_FEW: Final = 10
"""With at most this many classes, only the accuracy is reported by default, because a top-k accuracy says little."""
LARGEST_EXPONENT: Final = 700.0
"""Cap on the loss in a perplexity, because exp overflows for larger ones."""


def predicts_tokens(model: Model) -> bool:
    """Whether the model is a language model: a loss has a class target for each position of an integer input sequence."""
    sequences = {entry.shape for entry in model.definition.inputs if entry.dtype == "int64" and entry.shape}
    return any(target.dtype == "int64" and target.shape in sequences for target in model.cost_targets())


def is_entropy(definition: Definition) -> bool:
    """Whether the loss is one mean cross entropy in nats, without label smoothing or z-loss: exp(loss) is a perplexity."""
    if len(definition.costs) != 1 or definition.costs[0].weight != 1.0:
        return False
    (cost,) = (node for node in definition.nodes if node.id == definition.costs[0].node_id)
    return is_plain_entropy(cost)


def is_plain_entropy(cost: Node) -> bool:
    """Whether a loss node is the mean cross entropy, without label smoothing or z-loss."""
    entropy = cost.type == "tied_lm_head_ce" or cost.config.get("cost_function") in ("ce", "ce_logits")
    return entropy and not cost.config.get("label_smoothing") and not cost.config.get("z_loss")


def perplexity(loss: float) -> float:
    """Returns exp(loss), for the loss of a model for which :func:`is_entropy` holds."""
    return exp(min(loss, LARGEST_EXPONENT))


def classifier(model: Model) -> CostSpec | None:
    """Returns the loss that defines the model's accuracy: the first classification loss of the largest weight; ``None`` = there is none."""
    costs = zip(model.definition.costs, model.cost_targets(), strict=True)
    return max((cost for cost, target in costs if target.dtype == "int64"), key=lambda cost: cost.weight, default=None)


def classes(model: Model, cost: CostSpec) -> int:
    """Returns the number of classes of a classification loss."""
    info = model.vnodes[cost.node_id]
    # A head that is fused with its loss computes the logits itself.
    out_dim = info.settings.get("out_dim")
    if isinstance(out_dim, int):
        return out_dim
    return info.inputs[0].shape[-1] if info.inputs[0].shape else 0


def top_k(model: Model, chosen: int) -> int:
    """Returns the k of a model's top-k accuracy: ``chosen``, or the default for 0. 1 = accuracy only, 0 = the model is no classifier."""
    cost = classifier(model)
    if cost is None:
        return 0
    usual = TOP_K if classes(model, cost) > CLASSES_FEW and not predicts_tokens(model) else 1
    return chosen or usual


def top_k_problem(model: Model, chosen: int) -> str:
    """Returns why ``chosen`` cannot be the k of the model's top-k accuracy, or ''."""
    cost = classifier(model)
    if not chosen:
        return ""
    if cost is None:
        return f"found {chosen}, but model {model.definition.name!r} does not choose among classes: it has no accuracy"
    if chosen >= (count := classes(model, cost)):
        return f"found {chosen}, expected a number below {count}, the classes of cost {cost.name!r}"
    return ""
