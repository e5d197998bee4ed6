"""A request to each released HTTP route, and the form of the responses. ``routes.json`` has those of commit ``20ec03c``."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterator
from typing import Any

_SHORT = {"model": "current", "max_tokens": 4, "temperature": 0}
_COMPLETION = {**_SHORT, "prompt": "import ", "logprobs": 0}
_CHAT = {**_SHORT, "messages": [{"role": "user", "content": "a"}], "logprobs": True, "top_logprobs": 1}
_STREAM = {"stream": True, "stream_options": {"include_usage": True}}
REQUESTS: dict[str, dict[str, Any] | None] = {
    "/healthz": None,
    "/v1/models": None,
    "/v1/models/first-release": None,
    "/v1/completions": _COMPLETION,
    "/v1/completions, streamed": _COMPLETION | _STREAM,
    "/v1/chat/completions": _CHAT,
    "/v1/chat/completions, streamed": _CHAT | _STREAM,
    "/tokenize": {"model": "current", "prompt": "import ", "return_token_strs": True},
    "/detokenize": {"model": "current", "tokens": [105, 109]},
    "/tokenizer_info": None,
    "/metrics": None,
}
"""The body of a POST, or ``None`` for a GET."""
_BY_TOKEN = ".logprobs.top_logprobs[]"
"""In a completion, the keys of this object are tokens, which depend on the CPU."""


def forms(address: str) -> dict[str, list[str]]:
    """Per request: the media type of the response, and its JSON keys with their types, or its metrics."""
    found = {}
    for name, body in REQUESTS.items():
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(f"http://{address}{name.partition(',')[0]}", data) as response:
            media, text = response.headers.get_content_type(), response.read().decode()
        if media == "text/plain":
            parts = re.findall(r"^# TYPE (.*)", text, re.MULTILINE)
        else:
            values = re.findall(r"^data: (\{.*)", text, re.MULTILINE) if media == "text/event-stream" else [text]
            parts = [key for value in values for key in _keys(json.loads(value), "")]
        found[name] = sorted({media, *parts})
    return found


def _keys(value: object, path: str) -> Iterator[str]:
    # A key that is null may get a value later.
    yield path
    if value is not None:
        yield f"{path}: {'number' if type(value) in (int, float) else type(value).__name__}"
    if isinstance(value, dict) and not path.endswith(_BY_TOKEN):
        for key, inner in value.items():
            yield from _keys(inner, f"{path}.{key}")
    elif isinstance(value, list):
        for inner in value:
            yield from _keys(inner, f"{path}[]")
