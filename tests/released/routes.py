"""A request to each released HTTP route, and the form of the responses."""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.orchestrator.process.metrics.scraping import free_address
from tests.released import FOLDER, unpack

FILE = FOLDER / "routes.json"
_SHORT = {"model": "current", "max_tokens": 4, "temperature": 0}
_COMPLETION = {**_SHORT, "prompt": "import ", "logprobs": 0}
_CHAT = {**_SHORT, "messages": [{"role": "user", "content": "a"}], "logprobs": True, "top_logprobs": 1}
_RESPONSE = {"model": "current", "input": "a", "max_output_tokens": 16, "temperature": 0}
_STREAM = {"stream": True, "stream_options": {"include_usage": True}}
REQUESTS: dict[str, dict[str, Any] | None] = {
    "/healthz": None,
    "/v1/models": None,
    "/v1/models/NAME": None,
    "/v1/completions": _COMPLETION,
    "/v1/completions, streamed": _COMPLETION | _STREAM,
    "/v1/chat/completions": _CHAT,
    "/v1/chat/completions, streamed": _CHAT | _STREAM,
    "/v1/responses": _RESPONSE,
    "/v1/responses, streamed": _RESPONSE | {"stream": True},
    "/tokenize": {"model": "current", "prompt": "import ", "return_token_strs": True},
    "/detokenize": {"model": "current", "tokens": [105, 109]},
    "/tokenizer_info": None,
    "/metrics": None,
}
"""The body of a POST, or ``None`` for a GET."""
_BY_TOKEN = ".logprobs.top_logprobs[]"
"""In a completion, the keys of this object are tokens, which depend on the CPU."""


def all_forms(folder: Path) -> dict[str, list[str]]:
    """Starts every role on the released store, and returns the :func:`form` of all responses and metrics."""
    unpack(FOLDER / "store-1ac66107.tar.gz", folder / "store")
    metrics = {"orchestrator": free_address(), "pnode": free_address()}
    local = LocalNetwork(
        folder / "home",
        1,
        store=str(folder / "store"),
        gateway=("--listen", "127.0.0.1:0"),
        metrics=[("--metrics", address) for address in metrics.values()],
        orchestrator_setup=OrchestratorSetup(mirror=str(folder / "mirror")),
    )
    with local, dcnr.connect(local.address) as client:
        gateway, secret = local.gateways[0].address, client.create_join_link().secret
        found = forms(gateway, "sums")
        # Each person has a rate limit.
        found |= document_forms(gateway, client.add_person("Ada").key, "students pay")
        found |= answer_forms(gateway, client.add_person("Cem").key, secret, "Where is the key?")
        _, suspended = json.loads((FOLDER / "store-1ac66107.json").read_text())
        run = client.session(suspended)
        run.resume()
        next(event for event in run.events(run.info().committed_step) if isinstance(event, dcnr.StepDone))
        found |= {role: form(f"http://{address}/metrics") for role, address in metrics.items()}
        run.stop()
    return found


def forms(address: str, release: str) -> dict[str, list[str]]:
    """The :func:`form` of a gateway's response to each request."""
    paths = {name: name.partition(",")[0].replace("NAME", release) for name in REQUESTS}
    return {name: form(f"http://{address}{paths[name]}", body) for name, body in REQUESTS.items()}


def document_forms(address: str, key: str, question: str) -> dict[str, list[str]]:
    """The :func:`form` of the responses about documents, to a person who asks a question that finds a passage."""
    with urllib.request.urlopen(_request(f"http://{address}/api/v1/search", {"query": question}, key)) as response:
        source = json.load(response)["sources"][0]
    messages = [{"role": "user", "content": question}]
    chat = _SHORT | {"messages": messages, "search_documents": True}
    responses = _RESPONSE | {"model": "current+documents", "input": question}
    requests = {
        "list documents": ("/api/v1/documents", None),
        "read a document": (f"/api/v1/documents/text?id={source['document']}", None),
        "upload a document": ("/api/v1/documents/upload?name=pool.txt", b"The pool opens at seven in the morning."),
        "search by query": ("/api/v1/search", {"query": question, "limit": 1}),
        "search by messages": ("/api/v1/search", {"messages": messages}),
        "serving": ("/api/v1/serving?model=current", None),
        "read passages": (f"/api/v1/passages?ids={source['id']}", None),
        "chat with documents": ("/v1/chat/completions", chat),
        "chat with documents, streamed": ("/v1/chat/completions", chat | _STREAM),
        "response with documents": ("/v1/responses", responses),
        "response with documents, streamed": ("/v1/responses", responses | {"stream": True}),
    }
    return {name: form(f"http://{address}{path}", body, key) for name, (path, body) in requests.items()}


def answer_forms(address: str, key: str, secret: str, corrected: str) -> dict[str, list[str]]:
    """The :func:`form` of the responses to a join with a link's ``secret``, and to a question that has a correction."""
    messages = [{"role": "user", "content": corrected}]
    chat = _SHORT | {"messages": messages, "search_documents": True}
    requests = {
        "check a join link": ("/api/v1/join", {"secret": secret}, ""),
        "join": ("/api/v1/join", {"secret": secret, "name": "Bea", "nonce": "n" * 32}, ""),
        "excerpts": ("/api/v1/search", {"messages": messages, "excerpts": True}, key),
        "correction": ("/v1/chat/completions", chat, key),
        "without corrections": ("/v1/chat/completions", chat | {"corrections": False}, key),
        "guess": ("/v1/chat/completions", chat | {"guess": True}, key),
        "setting": ("/v1/chat/completions", _CHAT | {"community_prompt": True}, key),
    }
    return {name: form(f"http://{address}{path}", body, bearer) for name, (path, body, bearer) in requests.items()}


def _request(url: str, body: dict[str, Any] | bytes | None, key: str) -> urllib.request.Request:
    headers = {"Authorization": f"Bearer {key}"} if key else {}
    if isinstance(body, bytes):
        return urllib.request.Request(url, body, headers | {"Content-Type": "application/octet-stream"})
    if body is not None and "/api/" in url:  # The OpenAI routes take JSON under any media type.
        headers["Content-Type"] = "application/json"
    return urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers)


def form(url: str, body: dict[str, Any] | bytes | None = None, key: str = "") -> list[str]:
    """The media type of a response, and its JSON keys with their types, or its metrics with their types and labels."""
    with urllib.request.urlopen(_request(url, body, key)) as response:
        media, text = response.headers.get_content_type(), response.read().decode()
    if media == "text/plain":
        parts = re.findall(r"^# TYPE (.*)", text, re.MULTILINE)
        for metric, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.MULTILINE):
            parts += [f"{metric}{{{label}}}" for label in re.findall(r'(\w+)="', labels)]
    else:
        values = re.findall(r"^data: (\{.*)", text, re.MULTILINE) if media == "text/event-stream" else [text]
        parts = [key for value in values for key in _keys(json.loads(value), "")]
    return sorted({media, *parts})


def gone(found: dict[str, list[str]]) -> dict[str, set[str]]:
    """The parts of the released forms that the ``found`` ones lack."""
    released = json.loads(FILE.read_text())
    return {name: missing for name, parts in released.items() if (missing := set(parts) - set(found[name]))}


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
