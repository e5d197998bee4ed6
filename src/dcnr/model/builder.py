"""Builds a model in Python: every call adds a node and is validated at once, with errors at the caller's line. ::

    g = Graph("mine")
    x = g.input("tokens", [128], "int64")
    h = g.embedder(x, vocab_size=4096, dim=256, alias="tok")
    with g.colocate("block_0"):
        inner, residual = g.broadcast(h)
        h = residual + g.attention(g.layernorm(inner), num_heads=8, head_dim=32)
    g.cost("ce_logits", g.linear(h, tie="tok"), target="targets")

Every node type is a method: tensors first, then config keys. Keys that follow from the tensors (``in_dim``, ``dim``, ``seq_len``) may be
left out; a ``linear`` with ``tie`` has no bias unless it is asked for. ``alias`` and ``tie`` are short for ``shared_weight_alias`` and
``tie_weight_alias``; ``id`` names the node instead of the automatic ``<group>_<type>``.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Protocol

from dcnr.base.name_lists import nearest
from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.graph import ConfigValue, CostSpec, Definition, Edge, InputSpec, MetricSpec, Node, OutputSpec, Position
from dcnr.model.model import Model
from dcnr.model.node_type import (
    DIMENSION_MOST,
    INPUT_DTYPES,
    PRECISIONS,
    Mismatch,
    NodeType,
    Settings,
    TensorSpec,
    taken,
)
from dcnr.model.types import CATALOGUE, find_type, normalise_config

_SHORT = {"alias": "shared_weight_alias", "tie": "tie_weight_alias"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Symbol:
    """A symbolic tensor of a graph: output ``slot`` of ``node``, or, if ``node`` is ``None``, the model input ``name``."""

    graph: Graph = field(repr=False)
    spec: TensorSpec
    node: VNodeId | None
    slot: int = 0
    name: str = ""

    @property
    def shape(self) -> tuple[int, ...]:
        """Shape of the tensor without the batch axis."""
        return self.spec.shape

    def __add__(self, other: Symbol) -> Symbol:
        return self.graph.add(self, other)


class NodeMethod(Protocol):
    """Signature of the methods ``graph.<type>``, which add a node of that type and return its output."""

    def __call__(self, *inputs: Symbol, id: str | None = None, **config: ConfigValue) -> Symbol: ...


class Graph:
    """Builder of a model's :class:`~dcnr.model.graph.Definition`. Invalid calls raise ``InvalidNetwork`` with the caller's line."""

    def __init__(self, name: str = "network", precision: str = "float32", param_precision: str = "") -> None:
        """``precision`` applies to activations and, unless ``param_precision`` is given, to parameters."""
        for value in (precision, param_precision or precision):
            if value not in PRECISIONS:
                raise _problem(f"precision: found {value!r}, expected one of {', '.join(PRECISIONS)}")
        self.name = name
        self.precision = precision
        self.param_precision = param_precision
        self._nodes: list[Node] = []
        self._edges: list[Edge] = []
        self._declared: dict[str, TensorSpec] = {}
        self._inputs: list[InputSpec] = []
        self._outputs: list[OutputSpec] = []
        self._costs: list[CostSpec] = []
        self._metrics: tuple[MetricSpec, ...] = ()
        self._columns: dict[str, str] = {}
        self._ids: set[str] = set()
        self._numbers: dict[str, int] = {}
        self._shared: dict[str, tuple[int, ...]] = {}
        self._group: str | None = None
        self._prefix: str | None = None

    def __repr__(self) -> str:
        return f"<Graph {self.name!r}: {len(self._nodes)} VNodes; its summary() is a table>"

    @classmethod
    def from_definition(cls, definition: Definition) -> Graph:
        """Create a builder from an existing definition, to inspect or extend it. Raises :class:`~dcnr.errors.InvalidNetwork`."""
        model = analyse(definition)
        whole = model.definition
        graph = cls(whole.name, whole.precision, whole.param_precision)
        graph._nodes.extend(whole.nodes)
        graph._edges.extend(whole.edges)
        graph._inputs.extend(whole.inputs)
        graph._outputs.extend(whole.outputs)
        graph._costs.extend(whole.costs)
        graph._metrics = whole.metrics
        for entry in whole.inputs:
            graph._declared[entry.name] = TensorSpec(shape=entry.shape, dtype=entry.dtype)
        for info in model.vnodes.values():
            graph._record(info.node.id, CATALOGUE[info.node.type], info.settings)
        return graph

    def definition(self) -> Definition:
        """The canonical definition. Raises :class:`~dcnr.errors.InvalidNetwork` with every problem."""
        return analyse(self._raw()).definition

    def to_yaml(self) -> str:
        """Returns the model file of this graph."""
        from dcnr.model.io.yaml_file import dump_definition

        return dump_definition(self.definition())

    def to_torch(self, seed: int = 0) -> Any:
        """Returns this graph as a plain ``torch.nn.Module`` with the initial weights of a session with ``seed``."""
        from dcnr.base.installation import require_torch

        require_torch("to_torch")
        from dcnr.compute.training.module import to_torch

        return to_torch(self.definition(), seed, self.input_names)

    def summary(self) -> Summary:
        """Shapes, parameters and FLOPs per node; its ``str`` is a table."""
        return Summary(model=analyse(self._raw()))

    @property
    def input_names(self) -> tuple[str, ...]:
        """Names of the model's inputs, in the order of their declaration."""
        return tuple(self._declared)

    def input(self, name: str, shape: Sequence[int], dtype: str = "float32", column: str | None = None) -> Symbol:
        """Declare a model input, which is read from each example of the dataset. ``shape`` leaves out the batch axis.

        It reads exactly ``column``; without that the column ``name``, or another one if the dataset lacks it (docs/guides/datasets.md).
        """
        where = f"input {name!r}"
        if not isinstance(name, str) or not name:
            raise _problem(f"{where}: expected a name")
        if name in self._declared:
            raise _problem(f"{where}: found it a second time, expected a name of its own")
        if dtype not in INPUT_DTYPES:
            raise _problem(f"{where}: found dtype {dtype!r}, expected {nearest(str(dtype), INPUT_DTYPES)}")
        if isinstance(shape, str) or not all(type(size) is int and 1 <= size <= DIMENSION_MOST for size in shape):
            raise _problem(
                f"{where}: found shape {shape!r}, expected sizes of 1 to {DIMENSION_MOST} without the batch axis"
            )
        spec = TensorSpec(shape=tuple(shape), dtype=dtype)
        self._declared[name] = spec
        self._columns[name] = column or ""
        return Symbol(graph=self, spec=spec, node=None, name=name)

    @contextmanager
    def colocate(self, group: str, prefix: str | None = None) -> Iterator[None]:
        """Nodes added in this context stay on one PNode; connected ones run as one unit. Their ids begin with ``prefix`` or ``group``."""
        before = self._group, self._prefix
        self._group, self._prefix = group, group if prefix is None else prefix
        try:
            yield
        finally:
            self._group, self._prefix = before

    def __getattr__(self, name: str) -> NodeMethod:
        kind = find_type(name)
        if isinstance(kind, str):
            raise AttributeError(f"Graph has no method {name!r}: {kind}")

        def add_node(*inputs: Symbol, id: str | None = None, **config: ConfigValue) -> Symbol:
            return self._add(kind, inputs, id, config)[0]

        return add_node

    def broadcast(
        self, x: Symbol, num_outputs: int = 2, id: str | None = None, **config: ConfigValue
    ) -> tuple[Symbol, ...]:
        """Add a node that copies ``x`` to ``num_outputs`` outputs. Any tensor may also be used several times without it."""
        return self._add(CATALOGUE["broadcast"], (x,), id, {"num_outputs": num_outputs, **config})

    def attention_with_kv(self, x: Symbol, id: str | None = None, **config: ConfigValue) -> tuple[Symbol, ...]:
        """Add an ``attention`` with ``kv_output``. Returns its output, and its keys and values for ``shared_attention``."""
        return self._add(CATALOGUE["attention"], (x,), id, {**config, "kv_output": True})

    def cost(
        self,
        kind: str,
        x: Symbol,
        *,
        target: str = "",
        weight: float = 1.0,
        id: str | None = None,
        **config: ConfigValue,
    ) -> None:
        """Add a loss of ``x`` against the dataset's column ``target``; the total loss is the sum of ``weight`` * loss.

        Without ``target``, it is the column ``targets``, or else the only one that no input reads. ``kind`` is a loss function (``mse``,
        ``ce``, ``ce_logits``) or a loss node type (``tied_lm_head_ce``).
        """
        node_type = CATALOGUE.get(kind)
        if node_type is None or not node_type.is_cost:
            node_type, config = CATALOGUE["cost"], {"cost_function": kind, **config}
        (made,) = self._add(node_type, (x,), id, config)
        assert made.node is not None
        self._costs.append(
            CostSpec(
                name=made.node, node_id=made.node, target=target, weight=weight, at=_caller(), target_given=bool(target)
            )
        )

    def output(self, name: str, x: Symbol) -> None:
        """Declare ``x`` a model output, which ``forward`` returns under ``name``."""
        self._own(x, f"output {name!r}")
        if x.node is None:
            raise _problem(f"output {name!r}: found input {x.name!r}, expected the output of a VNode")
        self._outputs.append(OutputSpec(name=name, node_id=x.node, slot_id=x.slot, at=_caller()))

    # --- inside ---

    def _raw(self) -> Definition:
        return Definition(
            name=self.name,
            precision=self.precision,
            param_precision=self.param_precision,
            inputs=tuple(self._inputs),
            nodes=tuple(self._nodes),
            edges=tuple(self._edges),
            outputs=tuple(self._outputs),
            costs=tuple(self._costs),
            metrics=self._metrics,
        )

    def _own(self, symbol: Symbol, where: str) -> None:
        if not isinstance(symbol, Symbol) or symbol.graph is not self:
            raise _problem(f"{where}: found {symbol!r}, expected a tensor of this graph")

    def _name(self, kind: NodeType) -> str:
        base = kind.name if self._prefix is None else f"{self._prefix}_{kind.name}"
        while True:
            # Counted per name prefix, so that a graph of many equal nodes does not search from 1 each time.
            number = self._numbers[base] = self._numbers.get(base, 0) + 1
            name = base if number == 1 else f"{base}_{number}"
            if name not in self._ids:
                return name

    def _add(
        self, kind: NodeType, inputs: tuple[Symbol, ...], id: str | None, config: dict[str, ConfigValue]
    ) -> tuple[Symbol, ...]:
        vnode = VNodeId(self._name(kind) if id is None else id)
        where = f"VNode {vnode!r}"
        if not isinstance(vnode, str):
            raise _problem(f"{where}: expected a string as its id")
        if vnode in self._ids:
            raise _problem(f"{where}: found a second VNode of this id, expected one")
        for symbol in inputs:
            self._own(symbol, where)
        arity = kind.inputs
        if (arity is None and len(inputs) < 2) or (arity is not None and len(inputs) != arity):
            expected = "two or more" if arity is None else str(arity)
            raise _problem(f"{where}: found {len(inputs)} inputs, expected {expected}")
        specs = tuple(symbol.spec for symbol in inputs)
        given = {_SHORT.get(key, key): value for key, value in config.items()}
        if self._group is not None:
            given = {"colocate_group": self._group, "colocate_policy": "required", **given}
        tied = given.get("tie_weight_alias")
        shape = self._shared.get(tied) if isinstance(tied, str) else None
        if tied is not None and shape is None:
            known = ", ".join(repr(alias) for alias in self._shared) or "an alias given before"
            raise _problem(f"{where}: found tie {tied!r}, expected {known}")
        config = {**kind.infer(given, specs, shape), **given}
        normalised = normalise_config(kind, config, self.precision, self.param_precision)
        if normalised.problems:
            raise _problem(*(f"{where}: {text}" for _, text in normalised.problems))
        try:
            outputs = kind.shape(normalised.settings, taken(normalised.settings, specs))
        except Mismatch as mismatch:
            raise _problem(f"{where}: {mismatch}") from None
        self._record(vnode, kind, normalised.settings)
        at = _caller()
        self._nodes.append(Node(id=vnode, type=kind.name, config=normalised.config, at=at))
        for slot, symbol in enumerate(inputs):
            self._connect(symbol, vnode, slot, at)
        return tuple(Symbol(graph=self, spec=spec, node=vnode, slot=slot) for slot, spec in enumerate(outputs))

    def _record(self, vnode: VNodeId, kind: NodeType, settings: Settings) -> None:
        self._ids.add(vnode)
        alias = settings["shared_weight_alias"]
        if isinstance(alias, str) and kind.tensor:
            self._shared[alias] = next(p.shape for p in kind.parameters(settings) if p.name == kind.tensor)

    def _connect(self, symbol: Symbol, vnode: VNodeId, slot: int, at: Position) -> None:
        if symbol.node is not None:
            self._edges.append(Edge(source=symbol.node, source_slot=symbol.slot, target=vnode, target_slot=slot, at=at))
            return
        column = self._columns[symbol.name]
        self._inputs.append(
            InputSpec(
                name=symbol.name,
                node_id=vnode,
                slot_id=slot,
                column=column,
                column_given=bool(column),
                dtype=symbol.spec.dtype,
                shape=symbol.spec.shape,
                at=at,
            )
        )


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class Summary:
    """Summary of a model, which prints as a table of each node's shapes, parameters and FLOPs."""

    model: Model

    @property
    def parameters(self) -> int:
        """Number of parameters of the model; a tied weight counts once."""
        return self.model.parameter_count

    @property
    def trained(self) -> int:
        """Number of trainable parameters: without frozen nodes, and nodes that reach no loss."""
        return sum(p.elements for info in self.model.vnodes.values() if info.trainable for p in info.parameters)

    def __str__(self) -> str:
        header = ("VNode", "type", "output shape", "parameters", "FLOPs/row", "group")
        rows: list[tuple[str, ...]] = [header]
        for vnode in self.model.order:
            info = self.model.vnodes[vnode]
            own = sum(p.elements for p in info.parameters)
            shown = f"{own:,}" if info.tied_to is None else f"{own:,} (+ {info.tied_to})"
            outputs = ", ".join(str(list(spec.shape)) for spec in info.outputs)
            rows.append((vnode, info.node.type, outputs, shown, f"{info.flops_per_row:,}", str(info.group)))
        widths = [max(len(row[column]) for row in rows) for column in range(len(header))]
        numeric = (3, 4, 5)
        lines = [
            "  ".join(
                cell.rjust(width) if column in numeric else cell.ljust(width)
                for column, (cell, width) in enumerate(zip(row, widths, strict=True))
            ).rstrip()
            for row in rows
        ]
        rule = "-" * max(len(line) for line in lines)
        definition, infos = self.model.definition, self.model.vnodes.values()
        size = sum(info.parameter_bytes for info in infos)
        groups = len(self.model.groups)
        totals = (
            (definition.name, f"{len(infos)} VNodes, {groups} kernel groups, {definition.shown_precision}"),
            ("parameters", self.model.shown_parameters()),
            ("trained", f"{self.trained:,}"),
            ("size of parameters", f"{size / 1024:,.1f} KiB"),
            ("forward of one row", f"{sum(info.flops_per_row for info in infos):,} FLOPs"),
        )
        width = max(len(name) for name, _ in totals)
        return "\n".join([lines[0], rule, *lines[1:], rule, *(f"{name.ljust(width)}  {text}" for name, text in totals)])

    __repr__ = __str__


def _caller() -> Position:
    """File and line of the first frame outside this package: where the user's call stands."""
    frame = sys._getframe(1)
    while frame.f_back is not None and str(frame.f_globals.get("__name__", "")).startswith(
        ("dcnr.model.", "contextlib")
    ):
        frame = frame.f_back
    return Position(file=frame.f_code.co_filename, line=frame.f_lineno)


def _problem(*texts: str) -> InvalidNetwork:
    at = _caller()
    return InvalidNetwork([f"{at}: {text}" for text in texts])
