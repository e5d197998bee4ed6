"""Validates the nodes and edges of a model definition, and resolves their settings, slots, shapes and weight ties."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace

from dcnr.base.limits import LIMITS
from dcnr.base.name_lists import NAMED_MOST, fewer, nearest
from dcnr.errors import InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model import kernel_groups
from dcnr.model.catalogue.lora import ADAPTER
from dcnr.model.graph import UNSPECIFIED, Definition, InputSpec, Node, Position, texts
from dcnr.model.node_type import (
    AXES_MOST,
    DIMENSION_MOST,
    DTYPE_OF,
    ELEMENTS_MOST,
    INPUT_DTYPES,
    PRECISIONS,
    Mismatch,
    NodeType,
    ParameterSpec,
    Settings,
    TensorSpec,
    from_numpy,
    taken,
)
from dcnr.model.slots import SlotFeed, assign_slots, slot_numbers
from dcnr.model.tensor_types import TENSOR_TYPES_KEY, typed
from dcnr.model.types import OPTIMIZER_KEYS, cut, find_type, normalise_config

MORE = "and more: fix these first"
"""Final message once the limit of ``network_problems`` reported problems is reached."""
_MAX_OUTPUT_SLOTS = 1 << 17
"""Largest total number of output slots, so that a few ``broadcast`` nodes with many outputs cannot fill the memory."""


class Validator:
    """One validation pass over a model definition. It collects problems; later checks skip what earlier ones found broken."""

    def __init__(self, definition: Definition, with_adapters: bool = False) -> None:
        self.given, self._with_adapters = definition, with_adapters
        self.problems: list[str] = []
        self.reason_code = ""
        self.precision = definition.precision if definition.precision in PRECISIONS else PRECISIONS[0]
        self.param_precision = definition.param_precision if definition.param_precision in PRECISIONS else ""
        self.position: dict[VNodeId, int] = {}
        self.kinds: list[NodeType | None] = []
        self.settings: list[Settings | None] = []
        self.nodes: list[Node] = []
        self.inputs: list[InputSpec] = []
        self.entering: dict[tuple[int, int], TensorSpec] = {}
        """Shape and dtype of each valid model input, by the (node index, input slot) that it feeds."""
        self.feeds: list[list[SlotFeed]] = [[] for _ in definition.nodes]
        """Per node of the model, the edges and model inputs that feed its input slots, as written in the definition."""
        self.slots: list[dict[int, int | None]] = []
        """Per node of the model, the index of the edge that feeds each input slot; ``None`` = a model input feeds it."""
        self.out_edges: list[dict[int, list[int]]] = [{} for _ in definition.nodes]
        self.pairs: list[tuple[int, int]] = []
        """The model's edges whose two nodes exist, as (source, target) node indexes, for the topological sort."""
        self.input_specs: list[tuple[TensorSpec, ...] | None] = [None] * len(definition.nodes)
        self.output_specs: list[tuple[TensorSpec, ...] | None] = [None] * len(definition.nodes)
        self.holder_of: list[int | None] = [None] * len(definition.nodes)
        self.searches = 0
        """Number of "did you mean" searches for unknown names so far. They are slow, so only ``NAMED_MOST`` are made."""

    def run(self) -> list[int]:
        """Validate the model's nodes and edges. Returns the node indexes in topological order, without some if there is a cycle."""
        self._check_texts()
        self._check_header()
        self._check_nodes()
        self._check_edges()
        self._check_inputs()
        self._check_slots()
        self._check_ties()
        self._check_keys()
        order = kernel_groups.topological_order(len(self.nodes), self.pairs)
        if len(order) < len(self.nodes):
            cycle = kernel_groups.find_cycle(len(self.nodes), self.pairs, order)
            self.problem(self.nodes[cycle[0]], f"found a cycle: {self._names(cycle)}, expected none")
        else:
            self._infer_shapes(order)
        self._check_tensor_types()
        return order

    def _check_tensor_types(self) -> None:
        for position, node in enumerate(self.nodes):
            if self.output_specs[position] is not None and node.config.get(TENSOR_TYPES_KEY):
                try:
                    self.typed(position)
                except Mismatch as mismatch:
                    self.problem(node, str(mismatch))

    def problem(self, subject: Node | None, text: str, at: Position | None = None) -> None:
        if subject is not None:
            text = f"VNode {subject.id!r}: {text}"
            at = subject.at if at is None else at
        self.problems.append(cut(text if at is None else f"{at}: {text}"))
        if len(self.problems) >= LIMITS.network_problems:
            raise InvalidNetwork([*self.problems, MORE], reason_code=self.reason_code)

    def _names(self, cycle: Sequence[int]) -> str:
        """Formats a cycle's nodes in edge order, each with its line. The middle of a long cycle is left out."""
        nodes = [self.given.nodes[position] for position in cycle]
        names = [repr(node.id) + ("" if node.at is None else f" (line {node.at.line})") for node in nodes]
        names.append(repr(nodes[0].id))
        return " -> ".join(fewer(names))

    def nearest(self, name: str, known: Sequence[str] | None = None, what: str = "the id of a VNode") -> str:
        """Suggests the most similar of ``known`` (by default the node ids) for an unknown name; otherwise returns ``what``."""
        self.searches += 1
        if self.searches > NAMED_MOST:
            return what
        return nearest(name, list(self.position) if known is None else known, what)

    # --- structure ---

    def _check_texts(self) -> None:
        """Check that every string is a printable ``str``, short enough for messages: not all definitions come from a YAML file."""
        for what, text, at in texts(self.given):
            if not isinstance(text, str):
                self.problem(None, f"{what}: found {type(text).__name__}, expected a text", at)
                raise InvalidNetwork(self.problems)
            if len(text) > LIMITS.network_text:
                found = f"found {text[:60]!r}.. of {len(text)} characters"
                self.problem(None, f"{what}: {found}, expected at most {LIMITS.network_text}", at)
                # Every further problem might repeat it.
                raise InvalidNetwork(self.problems)
            if not text.isprintable():
                self.problem(None, f"{what}: found {text!r}, expected printable characters", at)

    def _check_header(self) -> None:
        given = self.given
        if not given.name.strip():
            self.problem(None, "name: found nothing, expected a name")
        for key, value in (("precision", given.precision), ("param_precision", given.param_precision)):
            if value not in PRECISIONS and not (key == "param_precision" and not value):
                self.problem(None, f"{key}: found {value!r}, expected one of {', '.join(PRECISIONS)}")
        if not given.nodes:
            self.problem(None, "nodes: found none, expected at least one")
        if len(given.nodes) > LIMITS.network_nodes:
            raise InvalidNetwork([f"nodes: found {len(given.nodes)}, expected at most {LIMITS.network_nodes}"])

    def _check_nodes(self) -> None:
        slots = 0
        for position, node in enumerate(self.given.nodes):
            first = self.position.setdefault(node.id, position)
            if first != position:
                at = self.given.nodes[first].at
                where = "before it" if at is None else f"at {at}"
                self.problem(node, f"found a second VNode of this id, expected one (the first is {where})")
            if not node.id:
                self.problem(node, "found an empty id, expected one")
            kind = ADAPTER if self._with_adapters and node.type == ADAPTER.name else find_type(node.type)
            if isinstance(kind, str):
                self.reason_code = "unknown_type"
                self.problem(node, kind, node.places.get("type"))
                self.kinds.append(None)
                self.settings.append(None)
                self.nodes.append(node)
                continue
            normalised = normalise_config(kind, node.config, self.precision, self.param_precision)
            for key, text in normalised.problems:
                self.problem(node, text, node.places.get(key))
            self.kinds.append(kind)
            self.settings.append(None if normalised.problems else normalised.settings)
            self.nodes.append(replace(node, type=kind.name, config=normalised.config))
            if not normalised.problems:
                slots += kind.outputs(normalised.settings)
        if slots > _MAX_OUTPUT_SLOTS:
            raise InvalidNetwork(
                [*self.problems, f"nodes: found {slots} output slots in all, expected at most {_MAX_OUTPUT_SLOTS}"]
            )

    def _check_edges(self) -> None:
        for index, edge in enumerate(self.given.edges):
            text = f"edge {edge.source!r} -> {edge.target!r}"
            missing = [end for end in (edge.source, edge.target) if end not in self.position]
            for end in missing:
                self.problem(
                    None, f"VNode {end!r}: found no such VNode at {text}, expected {self.nearest(end)}", edge.at
                )
            if edge.target in self.position:
                # With an unknown source too, because the slot is not what is missing.
                feed = SlotFeed(slot=edge.target_slot, edge=-1 if missing else index, name=text, at=edge.at)
                self.feeds[self.position[edge.target]].append(feed)
            if missing:
                continue
            source, target = self.position[edge.source], self.position[edge.target]
            self.pairs.append((source, target))
            if edge.source_slot < 0 or ((count := self.output_count(source)) is not None and edge.source_slot >= count):
                found = f"found from_slot {edge.source_slot} at {text}"
                self.problem(self.nodes[source], f"{found}, expected {slot_numbers(count or 1)}", edge.at)
            else:
                self.out_edges[source].setdefault(edge.source_slot, []).append(index)
            kind = self.kinds[source]
            if kind is not None and kind.is_cost:
                self.problem(self.nodes[source], f"found {text}, expected no edge from a cost", edge.at)

    def output_count(self, position: int) -> int | None:
        kind, settings = self.kinds[position], self.settings[position]
        return None if kind is None or settings is None else kind.outputs(settings)

    def _check_inputs(self) -> None:
        given: Sequence[InputSpec] = self.given.inputs
        if not given:
            targets = {edge.target for edge in self.given.edges}
            given = [
                InputSpec(name=node.id, node_id=node.id, column="", dtype="", shape=UNSPECIFIED, at=node.at)
                for node in self.given.nodes
                if node.id not in targets
            ]
        first: dict[str, InputSpec] = {}
        for entry in given:
            if not entry.column:
                entry = replace(entry, column=entry.name, column_given=False)
            text = f"input {entry.name!r}"
            position = self.position.get(entry.node_id)
            if not entry.name:
                self.problem(None, f"VNode {entry.node_id!r}: found an input without a name, expected one", entry.at)
            if position is None:
                self.problem(
                    None,
                    f"VNode {entry.node_id!r}: found no such VNode at {text}, expected {self.nearest(entry.node_id)}",
                    entry.at,
                )
                continue
            whole = self._completed(entry, position)
            self.feeds[position].append(SlotFeed(slot=whole.slot_id, edge=None, name=text, at=whole.at))
            self.inputs.append(whole)
            earlier = first.setdefault(whole.name, whole)
            if (earlier.column, earlier.dtype, earlier.shape) != (whole.column, whole.dtype, whole.shape):
                self.problem(
                    self.nodes[position],
                    f"found {text} a second time with another column, dtype or shape, expected the same or another name",
                    whole.at,
                )

    def _completed(self, entry: InputSpec, position: int) -> InputSpec:
        """Returns a model input with the dtype and shape that its node implies, where they were left out."""
        kind, settings, node = self.kinds[position], self.settings[position], self.nodes[position]
        default = None if kind is None or settings is None else kind.default_input(settings)
        dtype, shape = entry.dtype, entry.shape
        if default is not None:
            dtype, shape = dtype or default.dtype, default.shape if shape is UNSPECIFIED else shape
        elif shape is UNSPECIFIED:
            if kind is not None and settings is not None:
                found = f"found input {entry.name!r} without a shape"
                self.problem(node, f"{found}, expected an entry in inputs with shape and dtype", entry.at)
            return entry
        dtype = dtype or from_numpy(DTYPE_OF[self.precision])
        text, expected = f"found input {entry.name!r} of shape {list(shape)}", ""
        if dtype not in INPUT_DTYPES:
            text, expected = f"found input {entry.name!r} of dtype {dtype!r}", f"one of {', '.join(INPUT_DTYPES)}"
        elif any(not 1 <= size <= DIMENSION_MOST for size in shape):
            expected = f"sizes of 1 to {DIMENSION_MOST}"
        elif len(shape) > AXES_MOST or math.prod(shape) > ELEMENTS_MOST:
            expected = f"at most {AXES_MOST} axes and {ELEMENTS_MOST} elements"
        if expected:
            self.problem(node, f"{text}, expected {expected}", entry.at)
        else:
            self.entering[position, entry.slot_id] = TensorSpec(shape=shape, dtype=dtype)
        return replace(entry, dtype=dtype, shape=shape)

    def _check_slots(self) -> None:
        for node, kind, feeds in zip(self.nodes, self.kinds, self.feeds, strict=True):
            assigned = assign_slots(kind, feeds)
            self.slots.append(assigned.fed)
            for text, at in assigned.problems:
                self.problem(node, text, at)

    def _check_ties(self) -> None:
        holders: dict[str, int] = {}
        for position, (kind, settings) in enumerate(zip(self.kinds, self.settings, strict=True)):
            if kind is None or settings is None:
                continue
            node = self.nodes[position]
            shared, tied = settings["shared_weight_alias"], settings["tie_weight_alias"]
            for key, alias in (("shared_weight_alias", shared), ("tie_weight_alias", tied)):
                if alias is not None and not kind.tensor:
                    self.problem(
                        node, f"found {key} at type {kind.name!r}, expected it at a type whose weight can be shared"
                    )
            if shared is not None and tied is not None:
                self.problem(node, "found shared_weight_alias and tie_weight_alias, expected one of them")
            elif shared is not None:
                assert isinstance(shared, str)
                first = holders.setdefault(shared, position)
                if first != position:
                    other = self.nodes[first].id
                    self.problem(
                        node, f"found shared_weight_alias {shared!r} a second time, expected only VNode {other!r}"
                    )
        for position, (kind, settings) in enumerate(zip(self.kinds, self.settings, strict=True)):
            if kind is None or settings is None or settings["tie_weight_alias"] is None or not kind.tensor:
                continue
            node = self.nodes[position]
            for key in OPTIMIZER_KEYS:
                if key in self.given.nodes[position].config:
                    found = f"config key {key!r}: found it at a tied VNode"
                    self.problem(node, f"{found}, expected it at the VNode that holds the weight", node.places.get(key))
            holder = holders.get(str(settings["tie_weight_alias"]))
            if holder is None:
                alias = str(settings["tie_weight_alias"])
                few = len(holders) <= NAMED_MOST and ", ".join(repr(a) for a in sorted(holders))
                expected = few or self.nearest(alias, sorted(holders), "the alias of a VNode with shared_weight_alias")
                at = node.places.get("tie_weight_alias")
                self.problem(node, f"found tie_weight_alias {alias!r}, expected {expected}", at)
                continue
            self.holder_of[position] = holder
            mine, theirs = self._tensor_shape(position), self._tensor_shape(holder)
            if mine != theirs:
                self.problem(
                    node,
                    f"found a tied weight of shape {mine}, expected {theirs} as at its holder {self.nodes[holder].id!r}",
                )

    def _check_keys(self) -> None:
        """Check that the state dict keys ``<node id>.<name>`` are unique, since node ids may contain dots."""
        first: dict[str, Node] = {}
        for position, node in enumerate(self.nodes):
            if self.kinds[position] is None or self.settings[position] is None:
                continue
            for parameter in self.held(position):
                key = f"{node.id}.{parameter.name}"
                other = first.setdefault(key, node)
                if other.id != node.id:
                    self.problem(node, f"found parameter {key!r} of VNode {other.id!r} too, expected another id")

    def _tensor_shape(self, position: int) -> list[int]:
        kind = self.kind_of(position)
        return next(list(p.shape) for p in kind.parameters(self.settled(position)) if p.name == kind.tensor)

    # --- shapes ---

    def _infer_shapes(self, order: Sequence[int]) -> None:
        for position in order:
            kind, settings, node = self.kinds[position], self.settings[position], self.nodes[position]
            if kind is None or settings is None:
                continue
            specs: list[TensorSpec] = []
            for slot in range(len(self.slots[position])):
                edge = self.slots[position].get(slot, -1)
                spec = self.entering.get((position, slot)) if edge is None else self._edge_spec(edge)
                if spec is not None:
                    specs.append(spec)
            if len(specs) < (2 if kind.inputs is None else kind.inputs) or len(specs) < len(self.slots[position]):
                # Something before this node is broken and reported there.
                continue
            inputs = tuple(specs)
            self.input_specs[position] = inputs
            self._compare(node, "input_shapes", node.input_shapes, inputs)
            try:
                outputs = kind.shape(settings, taken(settings, inputs))
            except Mismatch as mismatch:
                self.problem(node, str(mismatch))
                continue
            if self._too_large(node, kind, settings, outputs):
                continue
            self.output_specs[position] = outputs
            self._compare(node, "output_shapes", node.output_shapes, outputs)

    def _too_large(self, node: Node, kind: NodeType, settings: Settings, outputs: tuple[TensorSpec, ...]) -> bool:
        """Report outputs and parameters beyond the size limits, and return whether there are any. Nothing is allocated here."""
        expected = f"expected at most {ELEMENTS_MOST} elements and {AXES_MOST} axes of at most {DIMENSION_MOST}"
        before = len(self.problems)
        # Equal outputs are checked once: a broadcast may have 65,536.
        for spec in dict.fromkeys(outputs):
            if (
                spec.elements > ELEMENTS_MOST
                or len(spec.shape) > AXES_MOST
                or max(spec.shape, default=0) > DIMENSION_MOST
            ):
                self.problem(node, f"found output {spec}, {expected}")
        for parameter in kind.parameters(settings):
            if parameter.elements > ELEMENTS_MOST:
                self.problem(node, f"found parameter {parameter.name!r} of shape {list(parameter.shape)}, {expected}")
        return len(self.problems) > before

    def _edge_spec(self, index: int) -> TensorSpec | None:
        if index < 0:
            return None
        edge = self.given.edges[index]
        specs = self.output_specs[self.position[edge.source]]
        return specs[edge.source_slot] if specs is not None and 0 <= edge.source_slot < len(specs) else None

    def _compare(
        self, node: Node, key: str, given: tuple[tuple[int, ...], ...] | None, specs: tuple[TensorSpec, ...]
    ) -> None:
        actual = tuple(spec.shape for spec in specs)
        if given is not None and given != actual:
            found, expected = [list(s) for s in given], [list(s) for s in actual]
            self.problem(node, f"{key}: found {found}, expected {expected}", node.places.get(key))

    # --- results ---

    def kind_of(self, position: int) -> NodeType:
        kind = self.kinds[position]
        assert kind is not None
        return kind

    def settled(self, position: int) -> Settings:
        settings = self.settings[position]
        assert settings is not None
        return settings

    def held(self, position: int) -> tuple[ParameterSpec, ...]:
        kind = self.kind_of(position)
        all_of_them = kind.parameters(self.settled(position))
        if self.holder_of[position] is None:
            return all_of_them
        return tuple(p for p in all_of_them if p.name != kind.tensor)

    def typed(self, position: int) -> tuple[ParameterSpec, ...]:
        """Returns a node's own parameters with their GGUF tensor types. Raises :class:`Mismatch`."""
        kind = self.kind_of(position)
        return typed(self.held(position), () if kind.package else kind.matrices, self.settled(position))

    def measured(self, position: int) -> int:
        """Returns the node whose parameters a metric on node ``position`` measures: itself, or its tied weight's owner if it has none."""
        holder = self.holder_of[position]
        return position if holder is None or self.held(position) else holder
