"""The flag ``--gpu`` of the commands that start a network only if none runs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.show.output import printable, warn
from dcnr.errors import DCNRError

if TYPE_CHECKING:
    from dcnr.protocol.messages import NodeInfo

GpuOption = Annotated[
    bool,
    typer.Option(
        "--gpu",
        help="If a network is started, it serves on the GPU, through an installed llama.cpp. Responses with a seed stay on the CPU.",
    ),
]
_POLL_S = 0.25
_IDLE_MOST_S = 5.0
"""Time without a replica after which none is awaited, as for a model without a KV cache."""


def restart_advice(nodes: Sequence[NodeInfo]) -> str:
    """Says which PNode of a running network has to be restarted to serve on its GPU; '' = one has the flag already."""
    from dcnr.community.membership.names import name_of

    trusted = [node for node in nodes if node.colour == "green" and not node.untrusted]
    if any(node.capabilities.serving_gpu for node in trusted):
        return ""
    if not trusted:
        return "no trusted PNode is connected. Start one on the machine with the GPU, and add --gpu"
    names = " or ".join(name_of(node) for node in sorted(trusted, key=lambda node: not node.servings)[:3])
    return (
        f"the network runs already, and none of its trusted PNodes has --gpu. Restart {names} on its machine with that flag: "
        "`dcnr service install join --gpu`, `dcnr join --gpu`, or `dcnr up --gpu`"
    )


def await_gpu(address: str, keep_loaded: Callable[[], object] = lambda: None) -> None:
    """Shows how the only PNode of a network prepares a model for its GPU, until that serves it, or has a reason not to."""
    from dcnr.client.wiring import connect
    from dcnr.pnode.process.serving_gpu import failure_advice

    shown, idle_s = "", 0.0
    with suppress(DCNRError), connect(address) as net:
        while idle_s < _IDLE_MOST_S:
            nodes = net.nodes()
            if not nodes or not (gpu := nodes[0].capabilities.serving_gpu):
                return
            if gpu.failure:
                warn(printable(failure_advice(gpu)))
                return
            keep_loaded()
            servings = [serving for serving in nodes[0].servings if serving.state in ("loading", "ready")]
            state = servings[0].gpu if servings else None
            if state is not None and not state.preparing:
                warn(printable(f"serving {state.sentence}"))
                return
            if state is not None and state.status != shown:
                warn(printable(f"GPU: {(shown := state.status)}"))
            idle_s = 0.0 if servings else idle_s + _POLL_S
            threading.Event().wait(_POLL_S)
