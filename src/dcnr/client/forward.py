"""A forward pass of given arrays: checks them, sends them in batches, and joins the outputs."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from dcnr.base.arrays import as_array
from dcnr.base.limits import Limits
from dcnr.base.name_lists import nearest
from dcnr.client.requests import Requests
from dcnr.errors import InvalidData, InvalidNetwork, NoCapacity, ProtocolError, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, InputSpec
from dcnr.model.node_type import DTYPE_BYTES, TensorSpec
from dcnr.model.recipe.columns import converts
from dcnr.model.recipe.conversion import ROUNDING_REMEDY, exactly, standard
from dcnr.model.recipe.dataset import Column
from dcnr.protocol.messages import Forward, Forwarded, InlineTensor

Array = np.ndarray[Any, Any]


class Outputs(dict[str, Array]):
    """The result of a forward pass: output name to array [rows, ...]. Outputs in bfloat16, which numpy lacks, are float32. ``session`` and
    ``step`` say whose weights were used; step 0 = initial weights."""

    session: str = ""
    step: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ForwardInputs:
    """The validated inputs of a forward pass, ready to be cut into batches."""

    tensors: Mapping[str, Array]
    """Input arrays [rows, ...] by name, contiguous and little endian."""
    outputs: Mapping[str, TensorSpec]
    """Dtype and shape of each output for one example, with sequences of the given length."""
    rows: int
    batch: int
    """Most examples that one request of this forward pass may carry, given the size limits of inputs and outputs."""

    def cut(self, first: int, count: int) -> tuple[InlineTensor, ...]:
        parts = {name: tensor[first : first + count] for name, tensor in self.tensors.items()}
        return tuple(
            InlineTensor(column=name, shape=part.shape, dtype=part.dtype.name, data=part.tobytes())
            for name, part in parts.items()
        )


def needed(definition: Definition) -> dict[str, InputSpec]:
    """Returns the model inputs that a forward pass needs: those on which outputs depend. Raises :class:`UsageError` without outputs."""
    model = analyse(definition)
    if not model.results:
        raise UsageError(f"model {definition.name!r} has neither an output nor a cost: a forward pass needs one")
    upstream = model.upstream(result.node_id for result in model.results)
    return {entry.name: entry for entry in definition.inputs if entry.node_id in upstream}


def check(definition: Definition, given: Mapping[str, Any], limits: Limits) -> ForwardInputs:
    """Check ``given`` (input name to array [rows, ...]) against a model. A sequence may be shorter than declared, and rows get the
    shape of the input where :func:`~dcnr.model.recipe.columns.converts` allows that, as in training.

    Raises :class:`UsageError` for a model without outputs, and :class:`InvalidData` with every problem.
    """
    entries = needed(definition)
    known = {entry.name for entry in definition.inputs}
    if not isinstance(given, Mapping):
        names = ", ".join(f'"{name}": ...' for name in entries)
        raise UsageError(f"inputs: found {type(given).__name__}, expected a dict of arrays: {{{names}}}")
    arrays = {name: _array(value) for name, value in given.items()}
    problems = [
        f"input {name!r}: model {definition.name!r} has no such input, expected {nearest(name, sorted(known))}"
        for name in arrays
        if name not in known
    ]
    fitting: dict[str, Array] = {}
    for name, entry in entries.items():
        try:
            fitting[name] = _converted(entry, arrays.get(name))
        except InvalidData as error:
            problems.append(str(error))
    if problems:
        raise InvalidData("\n".join(problems))
    tensors = {name: np.ascontiguousarray(fitting[name], fitting[name].dtype.newbyteorder("<")) for name in entries}
    first = next(iter(tensors))
    rows = len(tensors[first])
    for name, tensor in tensors.items():
        if len(tensor) != rows:
            problems.append(f"input {name!r}: found {len(tensor)} rows, expected {rows} as in input {first!r}")
    vocabularies = {n.id: n.config["vocab_size"] for n in definition.nodes if n.type == "embedder"}
    for entry in entries.values():
        size = vocabularies.get(entry.node_id)
        tensor = tensors[entry.name]
        if isinstance(size, int) and (tensor.min() < 0 or tensor.max() >= size):
            token = int(tensor.min()) if tensor.min() < 0 else int(tensor.max())
            problems.append(f"input {entry.name!r}: found token {token}, expected 0 to {size - 1}")
    if problems:
        raise InvalidData("\n".join(problems))
    outputs = _outputs(definition, tensors)
    row_bytes = sum(tensor.nbytes // rows for tensor in tensors.values())
    if row_bytes > limits.forward_input_bytes:
        raise InvalidData(f"found {row_bytes} bytes of inputs in a row, expected at most {limits.forward_input_bytes}")
    result_bytes = sum(spec.bytes for spec in outputs.values())
    if result_bytes > limits.forward_row_bytes:
        raise InvalidData(f"a row has {result_bytes} bytes of outputs, at most {limits.forward_row_bytes} are possible")
    batch = min(rows, limits.forward_input_bytes // row_bytes, max(1, limits.forward_output_bytes // result_bytes))
    return ForwardInputs(tensors=tensors, outputs=outputs, rows=rows, batch=batch)


def _array(given: Any) -> Array | str:
    """Converts an input of a forward pass to a numpy array; returns an error text instead if its rows differ in shape."""
    try:
        return np.asarray(given)
    except ValueError:
        return "rows of different shapes"


def _converted(entry: InputSpec, value: Array | str | None) -> Array:
    """The array in the dtype of its input. Raises :class:`InvalidData` if it has another shape, or a number would change."""
    where, shape = f"input {entry.name!r}", ["rows", *entry.shape]
    expected = f"expected {entry.dtype} [{', '.join(map(str, shape))}]"
    if value is None or isinstance(value, str):
        raise InvalidData(f"{where}: found {value or 'nothing'}, {expected}")
    row = Column(name=entry.name, dtype=entry.dtype, shape=value.shape[1:])
    if value.ndim and converts(row, entry.dtype, entry.shape):
        value = value.reshape(len(value), *entry.shape)
    fits = value.ndim == len(shape) and value.size > 0 and value.shape[2:] == entry.shape[1:]
    # The first axis may be a sequence. The model's shape rules decide whether a shorter one is allowed.
    if not fits or value.dtype.kind not in "biuf" or (entry.shape and value.shape[1] > entry.shape[0]):
        raise InvalidData(f"{where}: found {value.dtype.name} {list(value.shape)}, {expected}")
    return exactly(where, standard(where, value), np.dtype(entry.dtype), ROUNDING_REMEDY)


def _outputs(definition: Definition, tensors: Mapping[str, Array]) -> dict[str, TensorSpec]:
    """Shapes of the outputs for inputs that may be shorter than declared."""
    inputs = tuple(
        replace(entry, shape=tensors[entry.name].shape[1:]) if entry.name in tensors else entry
        for entry in definition.inputs
    )
    if inputs != definition.inputs:
        nodes = tuple(replace(node, input_shapes=None, output_shapes=None) for node in definition.nodes)
        try:
            shorter = analyse(replace(definition, inputs=inputs, nodes=nodes))
        except InvalidNetwork as error:
            shapes = ", ".join(f"{name!r} {list(tensor.shape)}" for name, tensor in tensors.items())
            reason = error.problems[0]
            raise InvalidData(
                f"inputs {shapes}: sequences shorter than declared are not possible in this model ({reason})"
            ) from error
    else:
        shorter = analyse(definition)
    return {o.name: shorter.vnodes[o.node_id].outputs[o.slot_id] for o in shorter.results}


async def run(client: Requests, target: str, batches: ForwardInputs) -> Outputs:
    """Runs a forward pass batch by batch and joins the outputs. The batch size is halved whenever memory does not suffice."""
    parts: dict[str, list[Array]] = {name: [] for name in batches.outputs}
    outputs = Outputs()
    outputs.step = -1
    first, batch = 0, batches.batch
    while first < batches.rows:
        count = min(batch, batches.rows - first)
        request = Forward(
            target=outputs.session or target,
            inputs=batches.cut(first, count),
            rows=batch,
            step=outputs.step,
            last=first + count == batches.rows,
        )
        try:
            answer = await _batch(client.stream(request), batches.outputs, count, outputs)
        except NoCapacity:
            if batch == 1:
                raise
            batch = (batch + 1) // 2
            continue
        for name, array in answer.items():
            parts[name].append(array)
        first += count
    outputs.update({name: np.concatenate(arrays) for name, arrays in parts.items()})
    return outputs


async def _batch(
    replies: AsyncIterator[Any], specs: Mapping[str, TensorSpec], rows: int, outputs: Outputs
) -> dict[str, Array]:
    """Receive all outputs of one batch. Sets session and step of ``outputs``."""
    data: dict[str, bytearray] = {name: bytearray() for name in specs}
    async for reply in replies:
        assert isinstance(reply, Forwarded)
        outputs.session, outputs.step = reply.session, reply.step
        spec = specs.get(reply.output)
        if spec is None:
            continue
        if reply.shape != (rows, *spec.shape) or reply.dtype != spec.dtype:
            found = f"found {reply.dtype} {list(reply.shape)}"
            raise ProtocolError(f"output {reply.output!r}: {found}, expected {spec.dtype} {[rows, *spec.shape]}")
        data[reply.output] += reply.data
    made: dict[str, Array] = {}
    for name, spec in specs.items():
        shape = (rows, *spec.shape)
        if len(data[name]) != math.prod(shape) * DTYPE_BYTES[spec.dtype]:
            raise ProtocolError(f"output {name!r} has {len(data[name])} bytes, expected {list(shape)} {spec.dtype}")
        made[name] = as_array(data[name], spec.dtype, shape)
    return made
