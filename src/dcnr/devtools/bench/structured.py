"""``dcnr bench structured``: the cost of JSON schemas, through a gateway in front of one PNode."""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from dcnr.devtools.bench.harness import Figure, figure
from dcnr.devtools.bench.serve_load import NAME, connected, serving
from dcnr.devtools.bench.serve_models import open_model
from dcnr.errors import ComputeError
from dcnr.runtime.local.supervisor import LocalNetwork

MODEL: Final = "smollm2-135m"
TOKENS: Final = 96
STREAMS: Final = (1, 4, 16)
GOAL: Final = 0.9
_PERSON = {
    "name": {"type": "string", "maxLength": 30},
    "born": {"type": "string", "format": "date"},
    "role": {"enum": ["chair", "treasurer", "member"]},
    "height": {"type": "number", "minimum": 1, "maximum": 2.5},
    "note": {"type": "string"},
}
_PEOPLE = {"type": "object", "properties": _PERSON, "required": list(_PERSON), "additionalProperties": False}
SCHEMA: Final = {"type": "array", "items": _PEOPLE, "minItems": 20}
"""No completion ends within :data:`TOKENS`, so that all have the same length."""
SAMPLING: Final[dict[str, dict[str, float]]] = {
    "greedy": {"temperature": 0},
    "sampled": {"temperature": 0.7, "top_p": 0.9, "top_k": 40},
}
_MESSAGES = [{"role": "user", "content": "List the members of a sailing club as JSON."}]


def _seconds(local: LocalNetwork, streams: int, **fields: Any) -> float:
    """The time of concurrent chat completions."""

    def ask(seed: int) -> None:
        body = {"model": NAME, "messages": _MESSAGES, "max_tokens": TOKENS, "seed": seed} | fields
        with connected(local) as connection:
            connection.request("POST", "/v1/chat/completions", json.dumps(body))
            reply = json.load(connection.getresponse())
        if reply.get("usage", {}).get("completion_tokens") != body["max_tokens"]:
            raise ComputeError(f"expected {body['max_tokens']} tokens, found {str(reply)[:300]}")

    started = time.perf_counter()
    with ThreadPoolExecutor(streams) as threads:
        list(threads.map(ask, range(streams)))
    return time.perf_counter() - started


def _constrained(schema: dict[str, Any]) -> dict[str, Any]:
    return {"response_format": {"type": "json_schema", "json_schema": {"name": "people", "schema": schema}}}


def measure(rounds: int) -> Iterator[Figure]:
    """Yields the tokens per second with a schema relative to those without, and the delays of a model's first schema and of a new one."""
    with serving(open_model(MODEL).pretrained, 1, gateway=True) as local:
        free_s = min(_seconds(local, 1, max_tokens=1) for _ in range(3))
        first_s, *new_s = (
            _seconds(local, 1, max_tokens=1, **_constrained(SCHEMA | {"maxItems": 99 + number})) - free_s
            for number in range(1 + rounds)
        )
        yield figure("first_schema_delay", first_s, "s", "no schema", [first_s])
        yield figure("new_schema_delay", statistics.median(new_s), "s", "no schema", new_s)
        _seconds(local, 1, **_constrained(SCHEMA))
        for streams in STREAMS:
            for name, sampling in SAMPLING.items():
                sides = {"ignore_eos": True}, _constrained(SCHEMA)
                pairs = [[_seconds(local, streams, **sampling, **side) for side in sides] for _ in range(rounds)]
                value = statistics.median(free / constrained for free, constrained in pairs)
                speeds = [[streams * TOKENS / seconds for seconds in pair] for pair in pairs]
                yield figure(f"{name}_{streams}_streams", value, "x", "no schema", speeds, at_least=GOAL)
