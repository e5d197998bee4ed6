"""The networks and timed requests of the cases of ``dcnr bench serve`` in which a PNode has ``--gpu``."""

from __future__ import annotations

import json
import os
import time
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection
from typing import Any, Final, NamedTuple
from unittest.mock import patch

from dcnr.base.limits import LIMITS
from dcnr.client.wiring import connect
from dcnr.compute.llama_cpp.devices import EMULATED
from dcnr.compute.llama_cpp.installation import find_installation
from dcnr.devtools.bench.harness import Testbed
from dcnr.devtools.bench.serve_load import NAME, connected, metric
from dcnr.errors import ComputeError
from dcnr.runtime.local.supervisor import LocalNetwork, PNodeSetup

THREADS: Final = 2
POLL_S: Final = 1.0
_MEMORY_BYTES: Final = 8 << 30
"""A PNode's memory, which holds a model of 1.7 billion parameters for both devices."""
_WAIT_MOST_S: Final = 2 * LIMITS.gpu_load_s


class Reply(NamedTuple):
    """A streamed response. ``members``: those of its chunks, such as ``usage``."""

    first_token_s: float
    members: dict[str, Any]

    @property
    def is_from_gpu(self) -> bool:
        return "-gpu" in self.members["system_fingerprint"]


def gpu_network(bed: Testbed, pnodes: int, environment: Mapping[str, str]) -> LocalNetwork:
    """Starts a network with a gateway, whose first PNode serves with llama.cpp's CPU backend, unless ``environment`` names a decoder."""
    find_installation(os.environ)
    bed.enter_context(patch.dict(os.environ, environment))
    setup = PNodeSetup(gpu=True, device=EMULATED, arguments=("--serving-threads", str(THREADS)))
    gateway = "--listen", "127.0.0.1:0"
    return bed.network(pnodes, THREADS, memory_bytes=_MEMORY_BYTES, gateway=gateway, pnode_setup=setup)


def ask(address: str, path: str = "/v1/completions", **fields: Any) -> Reply:
    """Streams a response from an OpenAI-compatible server. Raises :class:`ComputeError` if that fails."""
    body = json.dumps({"model": NAME, "stream": True, "stream_options": {"include_usage": True}, **fields})
    members: dict[str, Any] = {}
    with closing(HTTPConnection(address, timeout=_WAIT_MOST_S)) as connection:
        started_at, first_token_s = time.perf_counter(), 0.0
        connection.request("POST", path, body, {"Content-Type": "application/json"})
        for line in connection.getresponse():
            if line.startswith((b"{", b"data: {")):
                members |= json.loads(line.removeprefix(b"data: "))
                has_text = any(
                    choice.get("text") or choice.get("delta", {}).get("content")
                    for choice in members.get("choices", ())
                )
                if has_text and not first_token_s:
                    first_token_s = time.perf_counter() - started_at
    if "error" in members or not members.get("usage"):
        raise ComputeError(f"a request has failed: {members}")
    return Reply(first_token_s, members)


def await_gpu(local: LocalNetwork) -> str:
    """Sends short requests until the GPU answers one, and returns its status. Raises :class:`ComputeError` if it does not serve."""
    status = "it has no replica"
    with connect(local.address) as net:
        for number in range(round(_WAIT_MOST_S / POLL_S)):
            reply = ask(local.gateways[0].address, prompt=str(number), max_tokens=1)
            for state in [serving.gpu for node in net.nodes() for serving in node.servings if serving.gpu]:
                status = state.status
                if state.speedup and not state.serving_class:
                    raise ComputeError(f"the GPU does not serve: {status}")
            if reply.is_from_gpu:
                return status
            time.sleep(POLL_S)  # noqa: TID251 - the gateway has no event for this
    raise ComputeError(f"no request has reached the GPU: {status}")


def accepted_drafts(local: LocalNetwork) -> int:
    """Returns the number of tokens so far for which speculative decoding has saved a step."""
    with connected(local) as connection:
        return metric(connection, "dcnr_draft_tokens_accepted_total")
