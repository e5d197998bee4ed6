"""KV-cached decoding: computes a model, or one pipeline stage of it, for a flat batch of tokens."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

import torch
from torch import Tensor

from dcnr.ids import VNodeId
from dcnr.inference import kernels
from dcnr.inference.attention import Span
from dcnr.inference.kv_cache import BLOCK, KVCache
from dcnr.inference.layers import IDENTITY, Compiler
from dcnr.inference.serving_class import find_kernels
from dcnr.model.inference_memory import max_context
from dcnr.model.kv_cache_support import ATTENTION, why_no_kv_cache
from dcnr.model.network import Network

Row = tuple[int, int, int]
"""One token of a batch: KV cache slot, position in the sequence, token id."""
Value = tuple[VNodeId, int]
"""An activation, identified by its VNode and output slot."""


class Decoder:
    """A model compiled for inference, with its KV cache. Prefill, decode and recomputation after a failover are all the same :meth:`step`.

    It is batch-invariant: a token's bits depend only on the tokens before it, not on the rest of the batch or on earlier steps. It is not
    thread-safe. Call :func:`dcnr.compute.environment.prepare` first.
    """

    def __init__(
        self,
        network: Network,
        weights: Mapping[str, Tensor],
        *,
        vnodes: Collection[VNodeId] | None = None,
        precision: str = "fp16",
        slots: int = 16,
    ) -> None:
        """``network``: the serving form (:data:`dcnr.model.rewrite.SERVING`) of a model that supports a KV cache. ``weights``: by ``<node
        id>.<name>``; each is read once or twice and not kept, so a mapping that reads from a file saves memory. ``vnodes``: those of this
        pipeline stage; ``None`` = all. ``precision``: of the weights, ``fp16`` or ``float32``."""
        assert not why_no_kv_cache(network), "the caller has checked this"
        self.kernels = find_kernels(precision)
        result = network.results[0]
        needed = network.upstream([result.node_id])
        own = needed if vnodes is None else needed.intersection(vnodes)
        self.context = max_context(network)
        """Maximum sequence length in tokens."""
        compiler = Compiler(network=network, weights=weights, kernels=self.kernels, context=self.context)
        edges = network.definition.edges
        aliases: dict[Value, Value] = {}
        calls: list[tuple[Callable[..., Tensor], tuple[Value | None, ...], Value]] = []
        last_attention = 0
        entering: dict[Value, None] = {}
        leaving: dict[Value, None] = {}
        with torch.inference_mode():
            for vnode in network.order:
                if vnode not in own:
                    continue
                info = network.vnodes[vnode]
                sources: list[Value | None] = []
                for index in info.in_edges:
                    if index is None:
                        sources.append(None)
                        continue
                    source = (edges[index].source, edges[index].source_slot)
                    if source[0] not in own:
                        entering[source] = None
                    sources.append(aliases.get(source, source))
                if info.node.type in IDENTITY:
                    assert sources[0] is not None
                    aliases |= {(vnode, slot): sources[0] for slot in range(len(info.outputs))}
                else:
                    calls.append((compiler.call(vnode), tuple(sources), (vnode, 0)))
                if info.node.type in ATTENTION:
                    last_attention = len(calls)
                for slot, readers in enumerate(info.out_edges):
                    if any(edges[edge].target in needed and edges[edge].target not in own for edge in readers):
                        leaving[vnode, slot] = None
        self.entering, self.leaving = tuple(entering), tuple(leaving)
        """The activations that this pipeline stage gets from earlier stages, and gives to later ones."""
        results = self.leaving or ((result.node_id, result.slot_id),)
        self._allocate_registers(calls, last_attention, [aliases.get(value, value) for value in results])
        self._logits = network.vnodes[result.node_id].outputs[result.slot_id].shape[1:]
        self._positions, self._workspaces = compiler.positions, tuple(compiler.workspaces.values())
        self._rotations = tuple(compiler.rotations.values())
        self._kv_cache = KVCache([(count, *sizes) for sizes, count in compiler.kinds.items()], slots)

    def _allocate_registers(
        self,
        calls: Sequence[tuple[Callable[..., Tensor], tuple[Value | None, ...], Value]],
        last_attention: int,
        results: Sequence[Value],
    ) -> None:
        """Assigns each activation an index in the step's list of tensors (a register), reused after its last use. 0 holds the tokens."""
        last: dict[Value, int] = dict.fromkeys(results, len(calls))
        for index in reversed(range(len(calls))):
            for source in calls[index][1]:
                if source is not None:
                    last.setdefault(source, index)
        register: dict[Value | None, int] = {None: 0}
        for value in self.entering:
            register[value] = len(register)
        free: list[int] = []
        count = len(register)
        assigned = []
        self._live_registers: tuple[int, ...] = tuple(register.values())
        for index, (call, sources, value) in enumerate(calls):
            taken = tuple(register[source] for source in sources)
            free += sorted({register[source] for source in sources if source is not None and last[source] == index})
            if not free:
                free.append(count)
                count += 1
            register[value] = free.pop()
            assigned.append((call, taken, register[value]))
            if index + 1 == last_attention:
                self._live_registers = (
                    0,
                    *(register[value] for value in register if value is not None and last.get(value, 0) > index),
                )
        self._registers = count
        self._calls_all_rows, self._calls_logits_rows = (
            tuple(assigned[:last_attention]),
            tuple(assigned[last_attention:]),
        )
        """The layers up to the last attention, which run for all rows, and the later ones, which only run for rows whose logits are needed."""
        self._results = tuple(register[value] for value in results)

    # --- slots -----------------------------------------------------------------------------------------------

    @property
    def position_bytes(self) -> int:
        """Bytes of KV cache per token. Slots grow in blocks of :data:`~dcnr.inference.kv_cache.BLOCK` positions."""
        return self._kv_cache.position_bytes

    def length(self, slot: int) -> int:
        """Returns the number of tokens whose keys and values a slot of the KV cache holds."""
        return self._kv_cache.lengths[slot]

    def copy(self, source: int, target: int, length: int) -> None:
        """Replaces the KV cache of slot ``target`` with the first ``length`` positions of slot ``source``."""
        with torch.inference_mode():
            self._kv_cache.copy(source, target, length)

    def free(self, slot: int) -> None:
        self._kv_cache.free(slot)

    # --- steps -----------------------------------------------------------------------------------------------

    @torch.inference_mode()
    def step(
        self, rows: Sequence[Row], logits_rows: Sequence[int] | None = None, entering: Sequence[Tensor] = ()
    ) -> tuple[Tensor, ...]:
        """Computes rows and caches their keys and values. Returns the logits [n, vocabulary] of ``logits_rows`` (``None`` = all).

        A slot's rows must be consecutive and leave no gap after its cached positions; later cached positions are forgotten. A pipeline
        stage takes ``entering`` [rows, ..], and unless it is the last one, it returns :attr:`leaving` for all rows instead.
        """
        count = len(rows)
        size = kernels.rows(count, self.kernels.padded)
        padding = size - count
        tokens = torch.tensor([row[2] for row in rows] + [0] * padding)
        positions = torch.tensor([row[1] for row in rows] + [0] * padding)
        spans = self._spans(rows)
        for rotation in self._rotations:
            rotation.prepare(positions, max(span.position + span.size for span in spans) - 1)
        for workspace in self._workspaces:
            workspace.prepare(size, spans, self._kv_cache)
        self._positions.rows = positions
        registers = [tokens] * self._registers
        for index, tensor in enumerate(entering, 1):
            registers[index] = torch.cat([tensor, tensor.new_zeros(padding, *tensor.shape[1:])]) if padding else tensor
        for call, sources, target in self._calls_all_rows:
            registers[target] = call(*[registers[source] for source in sources])
        if logits_rows is not None and not self.leaving and len(logits_rows) < count:
            count = len(logits_rows)
            if not count:
                return (torch.empty(0, *self._logits),)
            padding = kernels.rows(count, self.kernels.padded) - count
            chosen = torch.tensor([*logits_rows, *[logits_rows[0]] * padding])
            for index in self._live_registers:
                registers[index] = registers[index][chosen]
            self._positions.rows = positions[chosen]
        for call, sources, target in self._calls_logits_rows:
            registers[target] = call(*[registers[source] for source in sources])
        return tuple(registers[index][:count] for index in self._results)

    def _spans(self, rows: Sequence[Row]) -> list[Span]:
        """Splits the batch's tokens wherever the sequence or the KV cache block changes, and grows the KV cache for them."""
        spans: list[Span] = []
        lengths = self._kv_cache.lengths
        first = 0
        for index in range(1, len(rows) + 1):
            slot, position, _ = rows[first]
            if index < len(rows):
                other, other_position, _ = rows[index]
                if other == slot and other_position % BLOCK:
                    assert other_position == position + index - first, "rows of a slot follow each other"
                    continue
            count = index - first
            assert position <= lengths[slot], "no position can be left out"
            assert position + count <= self.context, "the text is too long"
            self._kv_cache.extend(slot, position + count)
            lengths[slot] = position + count
            spans.append(Span(slot, first, position, count))
            first = index
        return spans
