"""DCNR, the Distributed Composable Neural Runtime: many machines train and serve one model.

Every public name is loaded when it is first used (PEP 562), so that ``import dcnr`` loads neither gRPC nor torch.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dcnr import errors as errors
    from dcnr import oracle as oracle
    from dcnr.errors import DCNRError as DCNRError
    from dcnr.llm.llm import LLM as LLM
    from dcnr.llm.outputs import CompletionOutput as CompletionOutput
    from dcnr.llm.outputs import RequestOutput as RequestOutput
    from dcnr.llm.params import LoRARequest as LoRARequest
    from dcnr.llm.params import SamplingParams as SamplingParams
    from dcnr.llm.params import StructuredOutputsParams as StructuredOutputsParams
    from dcnr.model import templates as templates
    from dcnr.model.builder import Graph as Graph
    from dcnr.model.lora import LoRA as LoRA
    from dcnr.roles import client as _wiring
    from dcnr.roles.client import connect as connect
    from dcnr.roles.client import load as load
    from dcnr.roles.client import local as local
    from dcnr.roles.pretrained import pretrained as pretrained
    from dcnr.roles.pretrained import save_pretrained as save_pretrained
    from dcnr.session.events import CheckpointCommitted as CheckpointCommitted
    from dcnr.session.events import Evaluated as Evaluated
    from dcnr.session.events import ExactnessLost as ExactnessLost
    from dcnr.session.events import Failed as Failed
    from dcnr.session.events import Finished as Finished
    from dcnr.session.events import Placed as Placed
    from dcnr.session.events import PNodeLost as PNodeLost
    from dcnr.session.events import Replaying as Replaying
    from dcnr.session.events import StepDone as StepDone
    from dcnr.session.events import Stopped as Stopped
    from dcnr.session.events import Suspended as Suspended
    from dcnr.session.events import VNodeMoved as VNodeMoved
    from dcnr.training.recipe import SGD as SGD
    from dcnr.training.recipe import WSD as WSD
    from dcnr.training.recipe import Adam as Adam
    from dcnr.training.recipe import AdamW as AdamW
    from dcnr.training.recipe import Constant as Constant
    from dcnr.training.recipe import Cosine as Cosine
    from dcnr.training.recipe import Linear as Linear
    from dcnr.training.recipe import Muon as Muon

    AsyncClient = _wiring.connect_async

_RECIPE = "AdamW Adam SGD Muon Cosine Linear WSD Constant"
_EVENTS = "StepDone Placed PNodeLost VNodeMoved Replaying CheckpointCommitted Evaluated ExactnessLost Suspended Stopped Failed Finished"

_HOMES: dict[str, tuple[str, str | None]] = {
    "local": ("dcnr.roles.client", "local"),
    "connect": ("dcnr.roles.client", "connect"),
    "AsyncClient": ("dcnr.roles.client", "connect_async"),
    "load": ("dcnr.roles.client", "load"),
    "pretrained": ("dcnr.roles.pretrained", "pretrained"),
    "save_pretrained": ("dcnr.roles.pretrained", "save_pretrained"),
    "LLM": ("dcnr.llm.llm", "LLM"),
    "SamplingParams": ("dcnr.llm.params", "SamplingParams"),
    "StructuredOutputsParams": ("dcnr.llm.params", "StructuredOutputsParams"),
    "LoRARequest": ("dcnr.llm.params", "LoRARequest"),
    "RequestOutput": ("dcnr.llm.outputs", "RequestOutput"),
    "CompletionOutput": ("dcnr.llm.outputs", "CompletionOutput"),
    "Graph": ("dcnr.model.builder", "Graph"),
    "LoRA": ("dcnr.model.lora", "LoRA"),
    "templates": ("dcnr.model.templates", None),
    "oracle": ("dcnr.oracle", None),
    "errors": ("dcnr.errors", None),
    "DCNRError": ("dcnr.errors", "DCNRError"),
    **{name: ("dcnr.training.recipe", name) for name in _RECIPE.split()},
    **{name: ("dcnr.session.events", name) for name in _EVENTS.split()},
}
"""Maps each public name to its module and its name there (``None``: the module itself)."""

__all__ = sorted(_HOMES)


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'dcnr' has no attribute {name!r}")
    if name != "errors":
        importlib.import_module("dcnr.model.io.node_packages").install()
    module, inner = _HOMES[name]
    loaded = importlib.import_module(module)
    value = loaded if inner is None else getattr(loaded, inner)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_HOMES})
