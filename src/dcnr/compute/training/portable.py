"""Kernels whose results do not depend on the CPU's vendor. :func:`install` replaces torch's own by them.

torch's CPU wheels use Intel's MKL for matrix multiplications and functions such as ``exp``, and MKL guarantees equal results across vendors
only for its slowest code. numpy's wheels have their own functions and OpenBLAS, whose code :mod:`~dcnr.compute.training.environment` selects
(``OPENBLAS_CORETYPE``). So these kernels pass the tensors' memory to numpy.

Attention is computed for a block of queries at a time, as in torch's own kernel (Dao et al., 2022): its memory grows with the length, not
with its square. Convolutions use im2col, for a block of examples at a time.
"""

from __future__ import annotations

import itertools
import math
import platform
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional

from dcnr.errors import UsageError

REVISION: Final = 2
"""Version of these kernels, which is part of the numeric class. Raise it with every change that can change a bit."""
_VECTOR_BYTES: Final = 64
"""Bytes that one iteration of torch's AVX2 loops processes. The rest of a tensor goes through scalar code."""
_SERIAL_MOST, _GRAIN = 1 << 14, 1 << 15
"""Elements up to which torch computes GELU with one thread, and elements per thread from which it uses all threads."""

_SCORES_MOST = 1 << 19
"""Largest number of attention scores in a block of queries: 2 MiB in float32."""
_QUERIES_LEAST = 32
"""Smallest number of queries in a block, so that its matrix multiplications stay efficient for long sequences."""
_WINDOWS_MOST: Final = 1 << 19
"""Largest number of elements in an im2col block of more than one example: 2 MiB in float32."""

_FUNCTIONS: Final[dict[str, Callable[..., Any]]] = {
    "cos": np.cos,
    "exp": np.exp,
    "log": np.log,
    "sin": np.sin,
    "sqrt": np.sqrt,
    "tanh": np.tanh,
}

_installed: list[torch.library.Library] = []
"""The registration of each revision's kernels. Torch removes them when it is deleted."""


def is_supported() -> bool:
    """Whether this machine can run the portable kernels: an x86 CPU with AVX2, and numpy with OpenBLAS."""
    return (
        platform.machine() in ("x86_64", "AMD64") and torch.cpu._is_avx2_supported() and "openblas" in _blas().lower()
    )


def _blas() -> str:
    result: Any = np.show_config(mode="dicts")
    return str(result["Build Dependencies"]["blas"]["name"])


def install() -> None:
    """Replace the kernels of this process permanently. Raises :class:`~dcnr.errors.UsageError` if numpy has no OpenBLAS."""
    if _installed:
        return
    if "openblas" not in _blas().lower():
        raise UsageError(f"portable kernels need numpy with OpenBLAS, as pip installs it, found {_blas()}")
    # oneDNN's results for bfloat16 depend on instructions that not every CPU has.
    torch.backends.mkldnn.set_flags(_enabled=False)  # type: ignore[no-untyped-call]
    _register(_kernels())
    _register(
        {
            "gelu": _vectorized(torch.ops.aten.gelu.out, "out"),
            "gelu_backward": _vectorized(torch.ops.aten.gelu_backward.grad_input, "grad_input"),
        }
    )


def revision() -> int:
    """Returns the revision of the installed kernels; 0 = torch's own."""
    return len(_installed)


def downgrade() -> None:
    """Returns to revision 1, which sessions that began with it need. Its GELU depends on the version of the C library."""
    while len(_installed) > 1:
        _installed.pop()._destroy()  # type: ignore[no-untyped-call]


def _register(kernels: dict[str, Callable[..., Any]]) -> None:
    library = torch.library.Library("aten", "IMPL")  # type: ignore[no-untyped-call]
    _installed.append(library)
    with warnings.catch_warnings():
        # Replacing a kernel is intended here.
        warnings.simplefilter("ignore")
        for name, kernel in kernels.items():
            library.impl(name, kernel, "CPU")  # type: ignore[no-untyped-call]


def _kernels() -> dict[str, Callable[..., Any]]:
    """Returns the replacement kernels by the names of torch's operators."""
    result: dict[str, Callable[..., Any]] = {
        "mm": _mm,
        "mm.out": _mm,
        "bmm": _mm,
        "bmm.out": _mm,
        "addmm": _addmm,
        "addmm.out": _addmm,
        "addmm_": _addmm_in_place,
        "baddbmm": _addmm,
        "baddbmm.out": _addmm,
        "baddbmm_": _addmm_in_place,
        "mv": _matrix_vector,
        "dot": _dot,
        "convolution": _convolution,
        "convolution_backward": _convolution_backward,
        "_scaled_dot_product_flash_attention_for_cpu": _attention,
        "_scaled_dot_product_flash_attention_for_cpu_backward": _attention_backward,
    }
    for name, function in _FUNCTIONS.items():
        result |= {name: _mapped(function), f"{name}.out": _mapped(function), f"{name}_": _mapped_in_place(function)}
    return result


# --- matrix multiplications --------------------------------------------------------------------------------


def _matmul(left: Tensor, right: Tensor, out: Tensor | None = None) -> Tensor:
    """``left @ right`` for matrices or batches of them. The result is in torch's memory, which has a fixed alignment."""
    if out is None:
        out = torch.empty((*left.shape[:-1], right.shape[-1]), dtype=left.dtype)
    if left.shape[-1] == 0:
        return out.zero_()
    if left.data_ptr() == right.data_ptr():
        # numpy has a special kernel for a matrix times its own transpose, which it would not use for a copy from a link.
        right = right.clone()
    np.matmul(_operand(left), _operand(right), out=out.detach().numpy())
    return out


def _operand(tensor: Tensor) -> np.ndarray[Any, Any]:
    """Returns a tensor as a numpy array, copied only if OpenBLAS could not read its layout."""
    rows, columns = tensor.shape[-2:]
    down, right = tensor.stride()[-2:]
    if rows == 1 or columns == 1:
        # Strides of a dimension with one element are arbitrary and must not influence the choice of the kernel.
        tensor = tensor.clone(memory_format=torch.contiguous_format)
    elif not ((right == 1 and down >= columns) or (down == 1 and right >= rows)):
        tensor = tensor.contiguous()
    return tensor.detach().numpy()


def _widened(tensor: Tensor) -> Tensor:
    """Upcasts bfloat16 to float32, because numpy has no bfloat16, and float32 is more precise for sums."""
    return tensor.float() if tensor.dtype == torch.bfloat16 else tensor


def _as_result(result: Tensor, out: Tensor | None, like: Tensor) -> Tensor:
    """Returns a kernel's result, copied into ``out`` if given, or else cast to the dtype of ``like``."""
    return result.to(like.dtype) if out is None else out.resize_(result.shape).copy_(result)


def _mm(left: Tensor, right: Tensor, *, out: Tensor | None = None) -> Tensor:
    shape = (*left.shape[:-1], right.shape[-1])
    if out is not None and out.is_contiguous() and out.shape == shape and out.dtype == left.dtype != torch.bfloat16:
        return _matmul(left, right, out)
    return _as_result(_matmul(_widened(left), _widened(right)), out, left)


def _addmm(
    added: Tensor, left: Tensor, right: Tensor, *, beta: float = 1, alpha: float = 1, out: Tensor | None = None
) -> Tensor:
    """``beta * added + alpha * left @ right``."""
    result = _matmul(_widened(left), _widened(right))
    if alpha != 1:
        result.mul_(alpha)
    if beta != 0:
        result.add_(added, alpha=beta)
    return _as_result(result, out, left)


def _addmm_in_place(into: Tensor, left: Tensor, right: Tensor, *, beta: float = 1, alpha: float = 1) -> Tensor:
    if beta == alpha == 1:
        return into.add_(_matmul(_widened(left), _widened(right)))
    return into.copy_(_addmm(into, left, right, beta=beta, alpha=alpha))


def _matrix_vector(matrix: Tensor, vector: Tensor) -> Tensor:
    return _mm(matrix, vector.unsqueeze(1)).squeeze(1)


def _dot(left: Tensor, right: Tensor) -> Tensor:
    return _mm(left.unsqueeze(0), right.unsqueeze(1)).reshape(())


# --- functions ---------------------------------------------------------------------------------------------


def _map(function: Callable[..., Any], source: Tensor) -> Tensor:
    wide = _widened(source) if source.is_floating_point() else source.float()
    wide = wide.contiguous()
    result = torch.empty(wide.shape, dtype=wide.dtype)
    with np.errstate(all="ignore"):
        function(wide.detach().numpy(), out=result.numpy())
    return result


def _mapped(function: Callable[..., Any]) -> Callable[..., Tensor]:
    def kernel(source: Tensor, *, out: Tensor | None = None) -> Tensor:
        result = _map(function, source)
        return _as_result(result, out, source if source.is_floating_point() else result)

    return kernel


def _mapped_in_place(function: Callable[..., Any]) -> Callable[..., Tensor]:
    def kernel(into: Tensor) -> Tensor:
        return into.copy_(_map(function, into))

    return kernel


def _vectorized(operator: Callable[..., Any], out: str) -> Callable[..., Tensor]:
    """Returns an elementwise ``operator`` of torch that pads its inputs, so that all elements pass through the vector code. The scalar
    code calls ``erff`` and ``tanhf``, whose results changed in glibc 2.41. ``out`` is the name of the operator's output argument."""

    def kernel(*inputs: Tensor, **options: Any) -> Tensor:
        shape, count = inputs[0].shape, inputs[0].numel()
        threads = torch.get_num_threads() if count > _SERIAL_MOST else 1
        size = max(count, _GRAIN * threads) if threads > 1 else count
        size += -size % (threads * _VECTOR_BYTES // inputs[0].itemsize)
        flat = [each.contiguous().view(-1) for each in inputs]
        padded = [functional.pad(each, (0, size - count)) for each in flat] if size > count else flat
        result = torch.empty(size, dtype=inputs[0].dtype)
        operator(*padded, **options, **{out: result})
        return result.resize_(shape)

    return kernel


# --- attention ---------------------------------------------------------------------------------------------


def _blocks(query: Tensor, key: Tensor, causal: bool) -> list[tuple[slice, slice]]:
    """Blocks of queries that are computed together, with the keys to which they attend."""
    rows, length, width = query.shape[0] * query.shape[1], query.shape[2], key.shape[2]
    size = max(_QUERIES_LEAST, _SCORES_MOST // max(1, rows * width))
    return [
        (slice(first, min(first + size, length)), slice(0, min(first + size, width) if causal else width))
        for first in range(0, length, size)
    ]


def _scores(query: Tensor, key: Tensor, queries: slice, keys: slice, causal: bool, mask: Tensor | None) -> Tensor:
    """Returns a block's attention scores [batch, heads, queries, keys] for a scaled ``query``. Masked keys get minus infinity."""
    result = _matmul(query[:, :, queries], key[:, :, keys].mT)
    if mask is not None:
        part = mask.expand(*result.shape[:2], query.shape[2], key.shape[2])[:, :, queries, keys]
        result = result.masked_fill_(~part, -math.inf) if part.dtype == torch.bool else result.add_(part)
    if causal:
        hidden = torch.ones(result.shape[2:], dtype=torch.bool).triu_(queries.start + 1)
        result.masked_fill_(hidden, -math.inf)
    return result


def _repeat_kv(tensor: Tensor, heads: int) -> Tensor:
    """Repeats keys or values for every query head, for grouped-query attention (Ainslie et al., 2023)."""
    share = heads // tensor.shape[1]
    return _widened(tensor) if share == 1 else _widened(tensor).repeat_interleave(share, dim=1)


def _repeat_kv_backward(grad: Tensor, heads: int) -> Tensor:
    """Returns the gradient of the input of :func:`_repeat_kv`, summed in the order of the heads."""
    shares = grad.view(grad.shape[0], heads, -1, *grad.shape[2:])
    result = shares[:, :, 0]
    for share in range(1, shares.shape[2]):
        result = result + shares[:, :, share]
    return result


def _attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    dropout_p: float = 0.0,
    is_causal: bool = False,
    *,
    attn_mask: Tensor | None = None,
    scale: float | None = None,
) -> tuple[Tensor, Tensor]:
    """Computes scaled dot-product attention. Returns the output, and each query's log-sum-exp, which backward needs."""
    assert dropout_p == 0.0, "torch only uses this operator without dropout"
    rows, heads, length, size = query.shape
    scaled, k, v = (
        _widened(query) * (size**-0.5 if scale is None else scale),
        _repeat_kv(key, heads),
        _repeat_kv(value, heads),
    )
    # Use torch's layout, with adjacent heads, as the next layer reads them.
    result = torch.empty((rows, length, heads, v.shape[3]), dtype=v.dtype).transpose(1, 2)
    sums = torch.empty((rows, heads, length), dtype=v.dtype)
    for queries, keys in _blocks(query, key, is_causal):
        scores = _scores(scaled, k, queries, keys, is_causal, attn_mask)
        highest = scores.amax(dim=-1, keepdim=True)
        # The result of a query without keys is zero.
        highest.masked_fill_(highest == -math.inf, 0.0)
        array = scores.sub_(highest).numpy()
        np.exp(array, out=array)
        total = scores.sum(dim=-1, keepdim=True)
        empty = total == 0.0
        sums[:, :, queries] = _map(np.log, total).add_(highest).masked_fill_(empty, math.inf).squeeze(-1)
        result[:, :, queries] = _matmul(scores, v[:, :, keys]).div_(total.masked_fill_(empty, 1.0))
    return result.to(query.dtype), sums


def _attention_backward(
    grad_out: Tensor,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    out: Tensor,
    logsumexp: Tensor,
    dropout_p: float,
    is_causal: bool,
    *,
    attn_mask: Tensor | None = None,
    scale: float | None = None,
) -> tuple[Tensor, Tensor, Tensor]:
    factor = query.shape[3] ** -0.5 if scale is None else scale
    heads = query.shape[1]
    scaled, k, v, grad = _widened(query) * factor, _repeat_kv(key, heads), _repeat_kv(value, heads), _widened(grad_out)
    means = (grad * _widened(out)).sum(dim=-1, keepdim=True)
    grad_q = torch.empty(query.shape, dtype=k.dtype)
    grad_k, grad_v = torch.zeros(k.shape, dtype=k.dtype), torch.zeros(v.shape, dtype=k.dtype)
    for queries, keys in _blocks(query, key, is_causal):
        shares = _scores(scaled, k, queries, keys, is_causal, attn_mask)
        array = shares.sub_(logsumexp[:, :, queries].unsqueeze(-1)).numpy()
        np.exp(array, out=array)
        part = grad[:, :, queries]
        grad_v[:, :, keys] += _matmul(shares.mT, part)
        slopes = _matmul(part, v[:, :, keys].mT).sub_(means[:, :, queries]).mul_(shares)
        grad_q[:, :, queries] = _matmul(slopes, k[:, :, keys]).mul_(factor)
        grad_k[:, :, keys] += _matmul(slopes.mT, scaled[:, :, queries])
    narrow = key.shape[1]
    return (
        grad_q.to(query.dtype),
        _repeat_kv_backward(grad_k, narrow).to(key.dtype),
        _repeat_kv_backward(grad_v, narrow).to(value.dtype),
    )


# --- convolutions ------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class _Window:
    """The geometry of a convolution over one or more axes. Every sequence has an entry for each axis."""

    size: Sequence[int]
    stride: Sequence[int]
    padding: Sequence[int]
    dilation: Sequence[int]
    groups: int

    def blocks(self, source: Tensor, places: Sequence[int]) -> Iterator[slice]:
        """Yields the ranges of examples in ``source`` whose windows are computed together."""
        elements = source.shape[1] * math.prod(self.size) * math.prod(places)
        count = max(1, _WINDOWS_MOST // max(1, elements))
        return (slice(first, first + count) for first in range(0, source.shape[0], count))

    def over(self, source: Tensor, places: Sequence[int]) -> Tensor:
        """Returns the sliding windows of ``source``, [batch, channels, *size, *places], as a view of a padded copy."""
        ends = [pad for pad in reversed(self.padding) for _ in range(2)]
        padded = functional.pad(source, ends).contiguous()
        row, channel, *steps = padded.stride()
        within = [step * dilation for step, dilation in zip(steps, self.dilation, strict=True)]
        between = [step * stride for step, stride in zip(steps, self.stride, strict=True)]
        shape = (*source.shape[:2], *self.size, *places)
        return padded.as_strided(shape, (row, channel, *within, *between))

    def convolve(self, source: Tensor, weight: Tensor) -> Tensor:
        """Returns the convolution of ``source`` [batch, channels, ...] with ``weight``."""
        spaces = zip(source.shape[2:], self.size, self.stride, self.padding, self.dilation, strict=True)
        places = [(length + 2 * pad - gap * (size - 1) - 1) // step + 1 for length, size, step, pad, gap in spaces]
        matrices = weight.reshape(self.groups, weight.shape[0] // self.groups, -1)
        result = torch.empty((source.shape[0], weight.shape[0], *places), dtype=source.dtype)
        for rows in self.blocks(source, places):
            part = source[rows]
            columns = self.over(part, places).reshape(len(part), self.groups, matrices.shape[2], -1)
            result[rows] = _matmul(matrices.expand(len(part), -1, -1, -1), columns).view(result[rows].shape)
        return result

    def gradient_of_source(self, grad: Tensor, weight: Tensor, shape: Sequence[int]) -> Tensor:
        """Returns the gradient of a convolution's input of this shape, given the gradient of its output."""
        places = grad.shape[2:]
        matrices = weight.reshape(self.groups, weight.shape[0] // self.groups, -1).mT
        padded = [length + 2 * pad for length, pad in zip(shape[2:], self.padding, strict=True)]
        inner = tuple(slice(pad, pad + length) for length, pad in zip(shape[2:], self.padding, strict=True))
        result = torch.empty(tuple(shape), dtype=grad.dtype)
        for rows in self.blocks(result, places):
            part = grad[rows]
            columns = _matmul(
                matrices.expand(len(part), -1, -1, -1), part.reshape(len(part), self.groups, matrices.shape[2], -1)
            ).view(len(part), shape[1], -1, *places)
            total = torch.zeros((len(part), shape[1], *padded), dtype=grad.dtype)
            for number, element in enumerate(itertools.product(*(range(size) for size in self.size))):
                read = tuple(
                    slice(index * gap, index * gap + step * (count - 1) + 1, step)
                    for index, gap, step, count in zip(element, self.dilation, self.stride, places, strict=True)
                )
                total[:, :, *read] += columns[:, :, number]
            result[rows] = total[:, :, *inner]
        return result

    def gradient_of_weight(self, source: Tensor, grad: Tensor, shape: Sequence[int]) -> Tensor:
        """Returns the gradient of a convolution's weight of this shape."""
        places = grad.shape[2:]
        result = torch.zeros((self.groups, shape[0] // self.groups, math.prod(shape[1:])), dtype=grad.dtype)
        for rows in self.blocks(source, places):
            slopes = grad[rows].transpose(0, 1).reshape(*result.shape[:2], -1)
            columns = self.over(source[rows], places).movedim(0, 1 + len(places))
            result += _matmul(slopes, columns.reshape(self.groups, result.shape[2], -1).mT)
        return result.view(tuple(shape))


def _convolution(
    source: Tensor,
    weight: Tensor,
    bias: Tensor | None,
    stride: Sequence[int],
    padding: Sequence[int],
    dilation: Sequence[int],
    transposed: bool,
    output_padding: Sequence[int],
    groups: int,
) -> Tensor:
    """Replaces torch's ``convolution``. A transposed convolution is computed as the input gradient of an ordinary one."""
    window = _Window(size=weight.shape[2:], stride=stride, padding=padding, dilation=dilation, groups=groups)
    x, w = _widened(source), _widened(weight)
    if transposed:
        spaces = zip(x.shape[2:], window.size, stride, padding, dilation, output_padding, strict=True)
        lengths = [(n - 1) * step - 2 * pad + gap * (size - 1) + 1 + more for n, size, step, pad, gap, more in spaces]
        result = window.gradient_of_source(x, w, (x.shape[0], w.shape[1] * groups, *lengths))
    else:
        result = window.convolve(x, w)
    if bias is not None:
        result += bias.view(-1, *(1 for _ in stride))
    return result.to(source.dtype)


def _convolution_backward(
    grad_out: Tensor,
    source: Tensor,
    weight: Tensor,
    bias_sizes: Sequence[int] | None,
    stride: Sequence[int],
    padding: Sequence[int],
    dilation: Sequence[int],
    transposed: bool,
    output_padding: Sequence[int],
    groups: int,
    output_mask: Sequence[bool],
) -> tuple[Tensor | None, Tensor | None, Tensor | None]:
    window = _Window(size=weight.shape[2:], stride=stride, padding=padding, dilation=dilation, groups=groups)
    grad, x, w = _widened(grad_out), _widened(source), _widened(weight)
    of_source = of_weight = of_bias = None
    if output_mask[0]:
        result = window.convolve(grad, w) if transposed else window.gradient_of_source(grad, w, x.shape)
        of_source = result.to(source.dtype)
    if output_mask[1]:
        read, made = (grad, x) if transposed else (x, grad)
        of_weight = window.gradient_of_weight(read, made, w.shape).to(weight.dtype)
    if output_mask[2]:
        of_bias = grad.sum(dim=(0, *range(2, grad.dim()))).to(grad_out.dtype)
    return of_source, of_weight, of_bias
