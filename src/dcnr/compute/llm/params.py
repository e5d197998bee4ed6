"""The arguments of :class:`dcnr.LLM` that have classes of their own. Their names are those of vLLM."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Literal

from dcnr.base.limits import LIMITS
from dcnr.compute.completions.fields import parsed_json
from dcnr.errors import UsageError


@dataclass(frozen=True, slots=True, kw_only=True)
class StructuredOutputsParams:
    """Constrains a completion to JSON: to the schema ``json``, a dict or its text, or with ``json_object`` to any object."""

    json: Mapping[str, Any] | str | None = None
    json_object: bool = False

    def __post_init__(self) -> None:
        if (self.json is not None) == bool(self.json_object):
            raise UsageError("structured_outputs: expected either json or json_object", argument="structured_outputs")
        if isinstance(self.json, type):
            raise UsageError("json: found a class, expected a schema, such as its model_json_schema()", argument="json")


@dataclass(slots=True, kw_only=True)
class SamplingParams:
    """How completions are sampled and where they end. Values and defaults are those of the HTTP API, so ``None`` means the model's own
    sampling defaults and a random ``seed``."""

    n: int = 1
    temperature: float | None = None
    top_p: float | None = None
    top_k: int | None = None
    min_p: float | None = None
    repetition_penalty: float | None = None
    presence_penalty: float = 0.0
    frequency_penalty: float = 0.0
    seed: int | None = None
    max_tokens: int | Literal["auto"] | None = "auto"
    """The most tokens of a completion; ``None`` = until the context is full, ``auto`` = 16 for ``generate`` and 2,048 for ``chat``."""
    min_tokens: int = 0
    stop: str | Sequence[str] | None = None
    stop_token_ids: Sequence[int] | None = None
    ignore_eos: bool = False
    include_stop_str_in_output: bool = False
    skip_special_tokens: bool = True
    logit_bias: Mapping[int, float] | None = None
    logprobs: int | None = None
    """Number of most probable tokens whose logprobs are returned beside that of each sampled token; ``None`` = no logprobs."""
    structured_outputs: StructuredOutputsParams | None = None


@dataclass(frozen=True, slots=True)
class LoRARequest:
    """A LoRA adapter: ``lora_path`` is a ``peft`` folder or its name on the hub. The name and the id are only labels."""

    lora_name: str
    lora_int_id: int
    lora_path: str | Path


def request_body(params: SamplingParams) -> dict[str, Any]:
    """Returns the fields of the HTTP request with these sampling parameters. Raises :class:`UsageError`."""
    body = {field.name: getattr(params, field.name) for field in fields(params)}
    if params.max_tokens is None:
        body["max_tokens"] = LIMITS.integer_most  # The parser reduces it to what the prompt leaves of the context.
    elif params.max_tokens == "auto":
        del body["max_tokens"]
    structured = body.pop("structured_outputs")
    if structured is not None:
        body["response_format"] = _response_format(structured)
    return body


def _response_format(structured: object) -> dict[str, Any]:
    if not isinstance(structured, StructuredOutputsParams):
        raise UsageError(
            f"structured_outputs: found {type(structured).__name__}, expected dcnr.StructuredOutputsParams(json=SCHEMA)",
            argument="structured_outputs",
        )
    if structured.json_object:
        return {"type": "json_object"}
    try:
        schema = parsed_json(structured.json) if isinstance(structured.json, str) else structured.json
    except ValueError as error:
        raise UsageError(f"structured_outputs: the schema is {error}", argument="structured_outputs") from error
    return {"type": "json_schema", "json_schema": {"schema": schema}}
