"""The node types of DCNR's first release (commit ``d1bf0d3``), as its records and PNodes know them. Nothing here ever changes."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

_FIRST_RELEASE: Final = """
* 0: optimizer:str|adam|adamw|sgd|muon lr_scale:float=1.0 weight_decay:float trainable:bool=true
  init:str="normal"|normal|zeros init_std:float=0.02 precision:str|float32|float64|bf16
  param_precision:str|float32|float64|bf16 activation_precision:str|float32|float64|bf16 colocate_group:str
  colocate_policy:str|required shared_weight_alias:str tie_weight_alias:str
add 1 many:
attention 1 matrices multiheadattention: num_heads!:int dim!:int num_kv_heads~:int head_dim!~:int input_dim~:int
  seq_len:int causal:bool=true position_encoding:str="rope"|rope|none rope_theta:float=10000.0 rope_scaling:float
  output_projection:bool=true qkv_bias:bool=false out_bias:bool=true output_init_std~:float
  qk_norm:str="none"|none|rms window:int
attention_head 1 matrices singleheadattention: input_dim!:int head_dim!:int seq_len:int causal:bool=true
  position_encoding:str="rope"|rope|none rope_theta:float=10000.0 bias:bool=false
broadcast 1: num_outputs:int=2
cost 2: cost_function!:str|mse|ce|ce_logits vocab_size:int in_dim:int ignore_index:int=-100
  cost_precision~:str|float32|float64 label_smoothing:float=0.0 z_loss:float=0.0
dropout 1: rate:float=0.1
embedder 1: vocab_size!:int dim!:int seq_len:int position_encoding:str="learned"|learned|rope|none
  rope_theta:float=10000.0
flatten 1:
gelu 1: approximate:str="none"|none|tanh
layernorm 1: dim!:int eps:float=1e-05 bias:bool=true
linear 1 matrices dense: in_dim!:int out_dim!:int bias:bool=true
mask 1: causal:bool=true mask_val:float=-1000000000.0 random_prob:float=0.0 seed:int=0
matmul 1 two:
multiply 1 many:
relu 1:
reshape 1: target_shape!:ints
rmsnorm 1: dim!:int eps:float=1e-05
scale 1: factor!:float
sigmoid 1:
silu 1:
slice 1: axis:int=-1 start:int=0 stop:int
softmax 1:
stack 1 many concat: axis:int=-1
swiglu 1:
tanh 1:
tied_lm_head_ce 2 fusedlmheadce: in_dim!:int out_dim!:int ignore_index:int=-100 cost_precision~:str|float32|float64
  label_smoothing:float=0.0 z_loss:float=0.0
transpose 1: axes!:ints
"""
"""The first release's catalogue, one type per line: ``name revision [many | two (inputs)] [matrices (for Muon)] [aliases]: keys``. A key is
``name[!][~]:kind[=default][|choice..]``; ``!`` = required, ``~`` = derived."""


def _descriptions() -> Iterator[dict[str, Any]]:
    """Parses the first release's catalogue into the descriptions from which its digest was computed."""
    for line in _FIRST_RELEASE.replace("\n  ", " ").strip().splitlines():
        head, _, keys = line.partition(":")
        name, revision, *words = head.split()
        yield {
            "name": name,
            "aliases": [word for word in words if word not in ("many", "two", "matrices")],
            "inputs": None if "many" in words else 2 if "two" in words else 1,
            "orthogonalised": "matrices" in words,
            "keys": [_key(text) for text in keys.split()],
            "revision": int(revision),
            "package": "",
        }


def _key(text: str) -> dict[str, Any]:
    declared, *choices = text.split("|")
    name, _, kind = declared.partition(":")
    kind, _, default = kind.partition("=")
    return {
        "name": name.rstrip("!~"),
        "kind": kind,
        "default": json.loads(default or "null"),
        "required": "!" in name,
        "derived": "~" in name,
        "choices": choices,
    }


RELEASED: Final[Mapping[str, Mapping[str, Any]]] = {found["name"]: found for found in _descriptions()}
"""Descriptions of the first release's node types by name. ``*`` has the keys that are common to all nodes."""
RELEASED_TYPES: Final = frozenset(RELEASED) - {"*"}
RELEASED_NAMES: Final = RELEASED_TYPES | {alias for kind in RELEASED.values() for alias in kind["aliases"]}
