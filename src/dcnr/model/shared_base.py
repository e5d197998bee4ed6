"""What the releases of one GGUF base share in serving, and what each needs for itself. Their adapters are not merged."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from dcnr.ids import Sha256, VNodeId, sha256_of
from dcnr.model.network import Network


def base_id(trained: Network, states: Mapping[VNodeId, Sha256]) -> str:
    """Returns the digest of a model and of its ``states`` without the adapter; '' = it has no GGUF weights, and shares nothing."""
    adapters = trained.adapter_vnodes
    base = sorted(f"{vnode} {sha256}" for vnode, sha256 in states.items() if vnode not in adapters)
    return sha256_of("\n".join((trained.id, *base)).encode()) if trained.gguf else ""


def adapter_bytes(trained: Network, layers: Collection[VNodeId] | None = None) -> int:
    """Returns the memory of the unmerged adapter of ``layers`` (``None`` = all), which is kept in float32."""
    if not trained.gguf:
        return 0
    vnodes = [adapter.vnode for layer, adapter in trained.adapters.items() if layers is None or layer in layers]
    return 4 * sum(spec.elements for vnode in vnodes for spec in trained.vnodes[vnode].parameters)
