"""Reads and writes model files in YAML. Every problem is reported with line and column.

Files are untrusted, so only the YAML parser's events are used, to build a tree of plain mappings, sequences and strings. Anchors, aliases,
tags and duplicate keys are refused, and depth and size are limited. The type of a scalar follows from its key, so ``on`` and ``no`` are
valid ids, and ``1e-5`` is a number.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from dcnr.base.decoding import decoded
from dcnr.base.limits import LIMITS
from dcnr.base.name_lists import nearest
from dcnr.base.sizes import mb
from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.checks import MORE
from dcnr.model.graph import UNSPECIFIED, CostSpec, Definition, Edge, InputSpec, MetricSpec, Node, OutputSpec, Position
from dcnr.model.model import Model
from dcnr.model.types import cut, takes_text

_PRECISIONS = ("precision", "param_precision", "activation_precision")
TOP_KEYS = ("name", *_PRECISIONS, "inputs", "nodes", "edges", "outputs", "costs", "metrics")
ENTRY_KEYS: Mapping[str, tuple[str, ...]] = {
    "inputs": ("name", "node_id", "slot_id", "column", "dtype", "shape"),
    "nodes": ("id", "type", "config", "input_shapes", "output_shapes"),
    "edges": ("from", "to", "from_slot", "to_slot"),
    "outputs": ("name", "node_id", "slot_id"),
    "costs": ("name", "node_id", "slot_id", "target", "weight"),
    "metrics": ("name", "type", "node_id", "slot_id"),
}
_AT = re.compile(r"line (\d+)(?:, column (\d+))?: ")
_CONTROL = re.compile("[^\t\n\r\x20-\x7e\x85\xa0-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")
"""Characters that YAML does not allow. The parser refuses them without their position."""
_NULLS = ("", "~", "null", "Null", "NULL")
_LOADER: Any = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
_DUMPER: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)
_MAX_DEPTH = 32
"""Deepest nesting of a model file."""


def load_definition(source: Path | str) -> Definition:
    """Load the canonical definition of a model file (``Path``) or YAML text (``str``). Raises the errors of :func:`load_analysed`."""
    return load_analysed(source).definition


def load_analysed(source: Path | str) -> Model:
    """Load and validate a model file (``Path``) or YAML text (``str``).

    Raises :class:`~dcnr.errors.InvalidNetwork` with all problems in line order, :class:`~dcnr.errors.UsageError` for an unreadable file.
    """
    file = source.name if isinstance(source, Path) else ""
    text = _text(source)
    model, problems = _analysed(text, file)
    if problems or model is None:
        raise InvalidNetwork(_sorted(problems, file))
    return model


def _analysed(text: str, file: str) -> tuple[Model | None, list[str]]:
    """Parse and validate a model file's text. Returns the model, or ``None``, and all problems."""
    parser = _FileParser(file)
    definition = parser.definition(text)
    if definition is None:
        return None, parser.problems
    try:
        return analyse(definition), parser.problems
    except InvalidNetwork as error:
        return None, [*parser.problems, *error.problems]


def dump_definition(definition: Definition) -> str:
    """Returns the YAML text of a model file with this definition. Raises :class:`~dcnr.errors.InvalidNetwork`."""
    definition = analyse(definition).definition
    document: dict[str, Any] = {"name": definition.name, "precision": definition.precision}
    if definition.param_precision:
        document["param_precision"] = definition.param_precision
    document["inputs"] = [_dumped_input(entry) for entry in definition.inputs]
    document["nodes"] = [_dumped_node(node) for node in definition.nodes]
    document["edges"] = [_dumped_edge(edge) for edge in definition.edges]
    document["outputs"] = [_Flow(name=o.name, node_id=o.node_id, slot_id=o.slot_id) for o in definition.outputs]
    document["costs"] = [_dumped_cost(cost) for cost in definition.costs]
    document["metrics"] = [
        _Flow(name=m.name, type=m.type, node_id=m.node_id, slot_id=m.slot_id) for m in definition.metrics
    ]
    present = {key: value for key, value in document.items() if value != []}
    written: str = yaml.dump(present, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1 << 16)
    return written


# --- events to a tree --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class _Text:
    text: str
    plain: bool
    at: Position

    @property
    def null(self) -> bool:
        return self.plain and self.text in _NULLS


@dataclass(frozen=True, slots=True, kw_only=True)
class _List:
    items: list[_Tree]
    at: Position


@dataclass(frozen=True, slots=True, kw_only=True)
class _Map:
    entries: dict[str, _Tree]
    keys: dict[str, Position]
    at: Position


_Tree = _Text | _List | _Map


@dataclass(slots=True, kw_only=True)
class _OpenCollection:
    """A YAML list or mapping that is still being parsed; ``key`` is the key of a mapping's next value."""

    made: _List | _Map
    key: _Text | None = None


class _Fatal(Exception):
    """Aborts the parsing of a model file, after the problem has been recorded."""


class _FileParser:
    """Parses one model file into a definition, and collects its problems."""

    def __init__(self, file: str) -> None:
        self.file = file
        self.problems: list[str] = []

    def definition(self, text: str) -> Definition | None:
        """Parse a model file's text; ``None`` = it is malformed, beyond a limit or no mapping. Other problems are only recorded."""
        try:
            if control := _CONTROL.search(text):
                index = control.start()
                line, column = text.count("\n", 0, index) + 1, index - text.rfind("\n", 0, index)
                place = Position(file=self.file, line=line, column=column)
                found = f"found malformed YAML (character {control[0]!r} is not allowed)"
                self._report(place, f"{found}, expected a model file")
                return None
            root = self._tree(text)
            if isinstance(root, _Map):
                return self._definition(root)
        except _Fatal:
            return None
        except yaml.YAMLError as error:
            mark = getattr(error, "problem_mark", None)
            reason = getattr(error, "problem", None) or getattr(error, "reason", None) or "unreadable"
            at = None if mark is None else self._position(mark)
            if mark is not None and text[mark.index : mark.index + 1] == "\t":
                reason = "a tab: indent with spaces"
            self._report(at, f"found malformed YAML ({reason}), expected a model file")
            return None
        self._report(None if root is None else root.at, "found no mapping, expected a model file")
        return None

    def _position(self, mark: Any) -> Position:
        return Position(file=self.file, line=mark.line + 1, column=mark.column + 1)

    def _report(self, at: Position | None, text: str) -> None:
        self.problems.append(cut(text if at is None else f"{at}: {text}"))
        if len(self.problems) >= LIMITS.network_problems:
            self.problems.append(MORE)
            raise _Fatal

    def _tree(self, text: str) -> _Tree | None:
        root: _Tree | None = None
        stack: list[_OpenCollection] = []
        documents = values = 0
        for event in yaml.parse(text, Loader=_LOADER):
            at = self._position(event.start_mark)
            tree: _Tree
            match event:
                # Most events are these: they come first.
                case yaml.ScalarEvent():
                    if len(event.value) > LIMITS.network_text:
                        found = f"found a text of {len(event.value)} characters"
                        self._report(at, f"{found}, expected at most {LIMITS.network_text}")
                        raise _Fatal
                    tree = _Text(text=event.value, plain=event.style is None, at=at)
                case yaml.DocumentStartEvent():
                    documents += 1
                    if documents > 1:
                        self._report(at, "found a second document, expected one")
                        raise _Fatal
                    continue
                case yaml.MappingEndEvent() | yaml.SequenceEndEvent():
                    stack.pop()
                    continue
                case yaml.AliasEvent():
                    self._report(at, f"found alias '*{event.anchor}', expected the value itself")
                    tree = _Text(text="", plain=True, at=at)
                case yaml.SequenceStartEvent():
                    tree = _List(items=[], at=at)
                case yaml.MappingStartEvent():
                    tree = _Map(entries={}, keys={}, at=at)
                case _:
                    continue
            values += 1
            if values > LIMITS.network_values:
                self._report(at, f"found more than {LIMITS.network_values} values, expected fewer")
                raise _Fatal
            if not isinstance(event, yaml.AliasEvent):
                if event.anchor is not None:
                    self._report(at, f"found anchor '&{event.anchor}', expected none")
                if event.tag is not None:
                    self._report(at, f"found tag {event.tag!r}, expected none")
            if not stack:
                root = tree
            else:
                self._place(stack[-1], tree)
            if not isinstance(tree, _Text):
                stack.append(_OpenCollection(made=tree))
                if len(stack) > _MAX_DEPTH:
                    self._report(at, f"found nesting deeper than {_MAX_DEPTH}, expected less")
                    raise _Fatal
        return root

    def _place(self, into: _OpenCollection, made: _Tree) -> None:
        if isinstance(into.made, _List):
            into.made.items.append(made)
        elif into.key is None:
            if not isinstance(made, _Text):
                self._report(made.at, "found a collection as a key, expected a text")
                made = _Text(text="", plain=True, at=made.at)
            into.key = made
        else:
            if into.key.text in into.made.entries:
                self._report(into.key.at, f"found key {into.key.text!r} a second time, expected it once")
            into.made.entries.setdefault(into.key.text, made)
            into.made.keys.setdefault(into.key.text, into.key.at)
            into.key = None

    # --- the tree to a definition ---

    def _definition(self, root: _Map) -> Definition:
        self._known(root, "model file", TOP_KEYS)
        # If one of them is missing, it has the value of ``precision``, or else that of the other one.
        named = next((key for key in _PRECISIONS if key in root.entries), "precision")
        precision = self._string(root, named, "model file", "float32")
        return Definition(
            name=self._string(root, "name", "model file"),
            precision=self._string(root, "activation_precision", "model file", precision),
            param_precision=self._string(root, "param_precision", "model file", precision),
            inputs=tuple(self._read(root, "inputs", self._input)),
            nodes=tuple(self._read(root, "nodes", self._node)),
            edges=tuple(self._read(root, "edges", self._edge)),
            outputs=tuple(self._read(root, "outputs", self._output)),
            costs=tuple(self._read(root, "costs", self._cost)),
            metrics=tuple(self._read(root, "metrics", self._metric)),
        )

    def _read[Entry](self, root: _Map, key: str, read: Callable[[_Map], Entry | None]) -> Iterator[Entry]:
        """Yields the parsed entries of a model file's list ``key``, such as ``nodes``. Invalid ones are reported and skipped."""
        listed = root.entries.get(key)
        if listed is None or (isinstance(listed, _Text) and listed.null):
            return
        if not isinstance(listed, _List):
            self._report(listed.at, f"{key}: found {_kind(listed)}, expected a list")
            return
        for item in listed.items:
            if not isinstance(item, _Map):
                self._report(item.at, f"{key}: found {_kind(item)}, expected a mapping")
                continue
            made = read(item)
            if made is not None:
                yield made

    def _node(self, entry: _Map) -> Node | None:
        where = self._where(entry, "nodes", "id", "VNode")
        vnode = self._required(entry, "id", where)
        kind = self._required(entry, "type", where)
        config = self._config(entry, where, kind or "")
        given = {key: self._shapes(entry, key, where) for key in ("input_shapes", "output_shapes")}
        if vnode is None or kind is None:
            return None
        written = entry.entries.get("config")
        places = {**entry.keys, **(written.keys if isinstance(written, _Map) else {})}
        return Node(id=VNodeId(vnode), type=kind, config=config, at=entry.at, places=places, **given)

    def _config(self, entry: _Map, where: str, kind: str) -> dict[str, str]:
        """Returns a node's config values as strings. The catalogue converts them to their types."""
        tree = entry.entries.get("config")
        if tree is None or (isinstance(tree, _Text) and tree.null):
            return {}
        if not isinstance(tree, _Map):
            self._report(tree.at, f"{where}: config: found {_kind(tree)}, expected a mapping")
            return {}
        config: dict[str, str] = {}
        for key, value in tree.entries.items():
            if isinstance(value, _List) and value.items and all(isinstance(item, _Text) for item in value.items):
                if takes_text(kind, key):
                    self._report(value.at, f"{where}: config key {key!r}: found a list, expected a text")
                else:  # The catalogue expects lists in the form of a text.
                    config[key] = f"[{', '.join(item.text for item in value.items if isinstance(item, _Text))}]"
            elif not isinstance(value, _Text):
                self._report(value.at, f"{where}: config key {key!r}: found {_kind(value)}, expected a single value")
            elif not value.null:
                config[key] = value.text
        return config

    def _edge(self, entry: _Map) -> Edge | None:
        where = self._where(entry, "edges", "from", "edge from")
        source, target = (self._required(entry, key, where) for key in ("from", "to"))
        source_slot, target_slot = (self._integer(entry, key, where) for key in ("from_slot", "to_slot"))
        if source is None or target is None:
            return None
        return Edge(
            source=VNodeId(source),
            source_slot=source_slot,
            target=VNodeId(target),
            target_slot=target_slot,
            at=entry.at,
        )

    def _input(self, entry: _Map) -> InputSpec | None:
        where = self._where(entry, "inputs", "name", "input")
        vnode = self._required(entry, "node_id", where)
        column = self._string(entry, "column", where)
        made = InputSpec(
            name=self._string(entry, "name", where),
            node_id=VNodeId(vnode or ""),
            slot_id=self._integer(entry, "slot_id", where),
            column=column,
            column_given=bool(column),
            dtype=self._string(entry, "dtype", where),
            shape=self._shape(entry.entries["shape"], f"{where}: shape") if "shape" in entry.entries else UNSPECIFIED,
            at=entry.at,
        )
        return None if vnode is None else made

    def _output(self, entry: _Map) -> OutputSpec | None:
        where = self._where(entry, "outputs", "name", "output")
        name, vnode, slot = self._end(entry, where)
        return None if vnode is None else OutputSpec(name=name, node_id=vnode, slot_id=slot, at=entry.at)

    def _cost(self, entry: _Map) -> CostSpec | None:
        where = self._where(entry, "costs", "name", "cost")
        name, vnode, slot = self._end(entry, where)
        target = self._string(entry, "target", where)
        weight = self._number(entry, "weight", where, 1.0)
        if vnode is None:
            return None
        return CostSpec(
            name=name, node_id=vnode, slot_id=slot, target=target, weight=weight, at=entry.at, target_given=bool(target)
        )

    def _metric(self, entry: _Map) -> MetricSpec | None:
        where = self._where(entry, "metrics", "name", "metric")
        name, vnode, slot = self._end(entry, where)
        kind = self._string(entry, "type", where)
        return None if vnode is None else MetricSpec(name=name, type=kind, node_id=vnode, slot_id=slot, at=entry.at)

    def _end(self, entry: _Map, where: str) -> tuple[str, VNodeId | None, int]:
        vnode = self._required(entry, "node_id", where)
        slot = self._integer(entry, "slot_id", where)
        return self._string(entry, "name", where), None if vnode is None else VNodeId(vnode), slot

    # --- single values ---

    def _known(self, entry: _Map, where: str, known: tuple[str, ...]) -> None:
        for key, at in entry.keys.items():
            if key not in known:
                self._report(at, f"{where}: unknown key: found {key!r}, expected {nearest(key, known)}")

    def _where(self, entry: _Map, section: str, name_key: str, word: str) -> str:
        """Report the unknown keys of an entry of a model file, and return its label for error messages, such as ``VNode 'head'``."""
        name = entry.entries.get(name_key)
        where = f"{word} {name.text!r}" if isinstance(name, _Text) else word
        self._known(entry, where, ENTRY_KEYS[section])
        return where

    def _string(self, entry: _Map, key: str, where: str, default: str = "") -> str:
        tree = entry.entries.get(key)
        if tree is None:
            return default
        if not isinstance(tree, _Text):
            self._report(tree.at, f"{where}: {key}: found {_kind(tree)}, expected a text")
            return default
        return tree.text

    def _required(self, entry: _Map, key: str, where: str) -> str | None:
        if key not in entry.entries:
            self._report(entry.at, f"{where}: {key}: found nothing, expected a text")
            return None
        return self._string(entry, key, where)

    def _integer(self, entry: _Map, key: str, where: str) -> int:
        tree = entry.entries.get(key)
        return 0 if tree is None else self._whole(tree, f"{where}: {key}")

    def _whole(self, tree: _Tree, where: str) -> int:
        if isinstance(tree, _Text) and len(tree.text) <= 20 and re.fullmatch(r"-?[0-9]+", tree.text):
            return int(tree.text)
        self._report(tree.at, f"{where}: found {_kind(tree)}, expected an integer")
        return 0

    def _number(self, entry: _Map, key: str, where: str, default: float) -> float:
        tree = entry.entries.get(key)
        if tree is None:
            return default
        if isinstance(tree, _Text) and "_" not in tree.text:
            with suppress(ValueError):
                return float(tree.text)
        self._report(tree.at, f"{where}: {key}: found {_kind(tree)}, expected a number")
        return default

    def _shape(self, tree: _Tree, where: str) -> tuple[int, ...]:
        if not isinstance(tree, _List):
            self._report(tree.at, f"{where}: found {_kind(tree)}, expected a list of integers")
            return ()
        return tuple(self._whole(item, where) for item in tree.items)

    def _shapes(self, entry: _Map, key: str, where: str) -> tuple[tuple[int, ...], ...] | None:
        tree = entry.entries.get(key)
        if tree is None or (isinstance(tree, _Text) and tree.null):
            return None
        if not isinstance(tree, _List):
            self._report(tree.at, f"{where}: {key}: found {_kind(tree)}, expected a list of shapes")
            return None
        return tuple(self._shape(item, f"{where}: {key}") for item in tree.items)


def _kind(tree: _Tree) -> str:
    match tree:
        case _Text(text=text):
            return repr(text) if len(text) <= 60 else repr(text[:60]) + ".."
        case _List():
            return "a list"
        case _Map():
            return "a mapping"


def _sorted(problems: list[str], file: str) -> list[str]:
    """Sort a model file's error messages by line and column. Those without a position concern the whole file and come first."""
    prefix = f"{file}, " if file else ""

    def place(problem: str) -> tuple[int, int]:
        if problem.endswith(MORE):
            return (LIMITS.definition_bytes, 0)
        match = _AT.match(problem.removeprefix(prefix))
        return (int(match[1]), int(match[2] or 0)) if match else (0, 0)

    named = (p if p.startswith(f"{prefix}line ") else f"{file}: {p}" for p in problems)
    return sorted(named if file else problems, key=place)


def _text(source: Path | str) -> str:
    """Returns the text of a model file or YAML string, checked for encoding and size. Reads at most one byte beyond the limit."""
    name = ""
    if isinstance(source, str):
        # The mark rules out a guess, so a lone surrogate is refused below, as invalid UTF-8.
        data = source.removeprefix("\ufeff").encode("utf-8-sig", "surrogatepass")
    else:
        name = source.name
        try:
            with source.open("rb") as file:
                data = file.read(LIMITS.definition_bytes + 1)
        except OSError as error:
            raise UsageError(f"cannot read model file {source}: {error.strerror or error}") from error
    if len(data) > LIMITS.definition_bytes:
        found = f"found more than {mb(LIMITS.definition_bytes)}, expected at most that many in a model file"
        raise InvalidNetwork([f"{name}: {found}" if name else found])
    try:
        return decoded(data)[0]
    except InvalidData as error:
        raise InvalidNetwork([f"{name}, {error}" if name else str(error)]) from error


# --- writing -----------------------------------------------------------------------------------------------


class _Flow(dict[str, Any]):
    """A mapping that is dumped in YAML's flow style, on one line."""


class _Dumper(_DUMPER):  # type: ignore[misc]
    """YAML dumper for model files that writes repeated values in full, because anchors and aliases are refused on reading."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


def _flow_mapping(dumper: Any, data: _Flow) -> Any:
    return dumper.represent_mapping("tag:yaml.org,2002:map", data.items(), flow_style=True)


def _flow_sequence(dumper: Any, data: tuple[Any, ...]) -> Any:
    return dumper.represent_sequence("tag:yaml.org,2002:seq", data, flow_style=True)


_Dumper.add_representer(_Flow, _flow_mapping)
_Dumper.add_representer(tuple, _flow_sequence)


def _dumped_node(node: Node) -> dict[str, Any]:
    written: dict[str, Any] = {"id": node.id, "type": node.type}
    if node.config:
        written["config"] = _Flow(node.config)
    for key, shapes in (("input_shapes", node.input_shapes), ("output_shapes", node.output_shapes)):
        if shapes is not None:
            written[key] = tuple(shapes)
    return written


def _dumped_input(entry: InputSpec) -> _Flow:
    """Returns an input's YAML entry, without a column that the author did not name: naming it would forbid the fallback to another."""
    written = _Flow(name=entry.name, node_id=entry.node_id, slot_id=entry.slot_id)
    if entry.column_given is not False:
        written["column"] = entry.column
    written.update(dtype=entry.dtype, shape=list(entry.shape))
    return written


def _dumped_cost(cost: CostSpec) -> _Flow:
    written = _Flow(name=cost.name, node_id=cost.node_id, slot_id=cost.slot_id)
    if cost.target_given is not False:
        written["target"] = cost.target
    written["weight"] = float(cost.weight)
    return written


def _dumped_edge(edge: Edge) -> _Flow:
    written = _Flow({"from": edge.source, "to": edge.target})
    if edge.source_slot:
        written["from_slot"] = edge.source_slot
    if edge.target_slot:
        written["to_slot"] = edge.target_slot
    return written
