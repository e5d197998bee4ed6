"""DCNR, the Distributed Composable Neural Runtime: many machines train and serve one model.

Every public name is loaded when it is first used (PEP 562), so that ``import dcnr`` loads neither gRPC nor torch.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dcnr import errors as errors
    from dcnr.client import wiring as _wiring
    from dcnr.client.pretrained import pretrained as pretrained
    from dcnr.client.pretrained import save_pretrained as save_pretrained
    from dcnr.client.wiring import connect as connect
    from dcnr.client.wiring import load as load
    from dcnr.client.wiring import local as local
    from dcnr.compute import oracle as oracle
    from dcnr.compute.llm.llm import LLM as LLM
    from dcnr.compute.llm.outputs import CompletionOutput as CompletionOutput
    from dcnr.compute.llm.outputs import RequestOutput as RequestOutput
    from dcnr.compute.llm.params import LoRARequest as LoRARequest
    from dcnr.compute.llm.params import SamplingParams as SamplingParams
    from dcnr.compute.llm.params import StructuredOutputsParams as StructuredOutputsParams
    from dcnr.errors import DCNRError as DCNRError
    from dcnr.model import templates as templates
    from dcnr.model.builder import Graph as Graph
    from dcnr.model.lora import LoRA as LoRA
    from dcnr.model.recipe.recipe import SGD as SGD
    from dcnr.model.recipe.recipe import WSD as WSD
    from dcnr.model.recipe.recipe import Adam as Adam
    from dcnr.model.recipe.recipe import AdamW as AdamW
    from dcnr.model.recipe.recipe import Constant as Constant
    from dcnr.model.recipe.recipe import Cosine as Cosine
    from dcnr.model.recipe.recipe import Linear as Linear
    from dcnr.model.recipe.recipe import Muon as Muon
    from dcnr.protocol.session.events import CheckpointCommitted as CheckpointCommitted
    from dcnr.protocol.session.events import Evaluated as Evaluated
    from dcnr.protocol.session.events import ExactnessLost as ExactnessLost
    from dcnr.protocol.session.events import Failed as Failed
    from dcnr.protocol.session.events import Finished as Finished
    from dcnr.protocol.session.events import Placed as Placed
    from dcnr.protocol.session.events import PNodeLost as PNodeLost
    from dcnr.protocol.session.events import Replaying as Replaying
    from dcnr.protocol.session.events import StepDone as StepDone
    from dcnr.protocol.session.events import Stopped as Stopped
    from dcnr.protocol.session.events import Suspended as Suspended
    from dcnr.protocol.session.events import VNodeMoved as VNodeMoved

    AsyncClient = _wiring.connect_async

_RECIPE = "AdamW Adam SGD Muon Cosine Linear WSD Constant"
_EVENTS = "StepDone Placed PNodeLost VNodeMoved Replaying CheckpointCommitted Evaluated ExactnessLost Suspended Stopped Failed Finished"

_HOMES: dict[str, tuple[str, str | None]] = {
    "local": ("dcnr.client.wiring", "local"),
    "connect": ("dcnr.client.wiring", "connect"),
    "AsyncClient": ("dcnr.client.wiring", "connect_async"),
    "load": ("dcnr.client.wiring", "load"),
    "pretrained": ("dcnr.client.pretrained", "pretrained"),
    "save_pretrained": ("dcnr.client.pretrained", "save_pretrained"),
    "LLM": ("dcnr.compute.llm.llm", "LLM"),
    "SamplingParams": ("dcnr.compute.llm.params", "SamplingParams"),
    "StructuredOutputsParams": ("dcnr.compute.llm.params", "StructuredOutputsParams"),
    "LoRARequest": ("dcnr.compute.llm.params", "LoRARequest"),
    "RequestOutput": ("dcnr.compute.llm.outputs", "RequestOutput"),
    "CompletionOutput": ("dcnr.compute.llm.outputs", "CompletionOutput"),
    "Graph": ("dcnr.model.builder", "Graph"),
    "LoRA": ("dcnr.model.lora", "LoRA"),
    "templates": ("dcnr.model.templates", None),
    "oracle": ("dcnr.compute.oracle", None),
    "errors": ("dcnr.errors", None),
    "DCNRError": ("dcnr.errors", "DCNRError"),
    **{name: ("dcnr.model.recipe.recipe", name) for name in _RECIPE.split()},
    **{name: ("dcnr.protocol.session.events", name) for name in _EVENTS.split()},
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
