"""Which optimizer updates a parameter, with which hyperparameters, and which tensors its state has."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.model.model import VNodeInfo
from dcnr.model.node_type import ParameterSpec
from dcnr.model.recipe.recipe import Optimizer
from dcnr.model.types import orthogonalised

MUON_MOMENTUM = 0.95
"""Momentum of a node that chooses muon in a session with another optimizer, whose momentum has another meaning."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdateRule:
    """The optimizer and hyperparameters of one parameter. ``momentum`` is that of SGD or Muon."""

    spec: ParameterSpec
    algorithm: str
    weight_decay: float
    lr_scale: float
    momentum: float

    def slots(self) -> dict[str, tuple[str, tuple[int, ...]]]:
        """Returns dtype and shape of each tensor of the parameter's optimizer state, by name."""
        like_parameter = self.spec.wide_dtype, self.spec.shape
        match self.algorithm:
            case "adam" | "adamw":
                # Fused kernels always count steps in float32.
                return {"exp_avg": like_parameter, "exp_avg_sq": like_parameter, "step": ("float32", ())}
            case "sgd" if self.momentum == 0.0:
                return {}
            case _:
                return {"momentum_buffer": like_parameter}


def update_rule(info: VNodeInfo, spec: ParameterSpec, chosen: Optimizer) -> UpdateRule:
    """Returns a parameter's update rule. A node's settings override the session's. Only parameters with two or more dimensions decay."""
    settings = info.settings
    algorithm, decay, lr_scale = settings["optimizer"], settings["weight_decay"], settings["lr_scale"]
    algorithm = chosen.kind if algorithm is None else algorithm
    decay = chosen.weight_decay if decay is None else decay
    assert isinstance(algorithm, str)
    assert isinstance(decay, float)
    assert isinstance(lr_scale, float)
    if algorithm == "muon" and not orthogonalised(info.node.type, spec):
        algorithm = "adamw"
    # The session's momentum applies only to the session's own optimizer.
    otherwise = MUON_MOMENTUM if algorithm == "muon" else chosen.sgd_momentum
    return UpdateRule(
        spec=spec,
        algorithm=algorithm,
        weight_decay=decay if len(spec.shape) >= 2 else 0.0,
        lr_scale=lr_scale,
        momentum=chosen.momentum if algorithm == chosen.kind else otherwise,
    )
