"""The recurrent node types by their definitions, on [rows, T, ..]."""

import torch
from torch.nn import functional


def causal_conv(settings, x, weight):
    dim, taps = weight.shape
    y = functional.conv1d(x.mT, weight.unsqueeze(1), padding=taps - 1, groups=dim)[..., : x.shape[1]].mT
    return functional.silu(y) if settings["activation"] == "silu" else y


def gated_delta(settings, qkv, a, b, a_log, dt_bias):
    """Token by token."""
    key_heads, heads, key_dim = settings["num_key_heads"], settings["num_value_heads"], settings["key_dim"]
    q, k, v = qkv.tensor_split([key_heads * key_dim, 2 * key_heads * key_dim], -1)
    q, k = (x.unflatten(-1, (key_heads, -1))[:, :, torch.arange(heads) % key_heads] for x in (q, k))
    q, k = (x * torch.rsqrt((x * x).sum(-1, keepdim=True) + 1e-6) for x in (q, k))
    v = v.unflatten(-1, (heads, -1))
    decay, beta = torch.exp(-a_log.exp() * functional.softplus(a + dt_bias)), b.sigmoid()
    state, outputs = qkv.new_zeros(len(qkv), heads, key_dim, v.shape[-1]), []
    for t in range(qkv.shape[1]):
        state = state * decay[:, t, :, None, None]
        update = beta[:, t, :, None] * (v[:, t] - (state * k[:, t, :, :, None]).sum(-2))
        state = state + k[:, t, :, :, None] * update[:, :, None]
        outputs.append((state * q[:, t, :, :, None]).sum(-2) * key_dim**-0.5)
    return torch.stack(outputs, 1)
