"""Which column an input or a cost reads: exactly the named one; another one only where none is named, and never silently."""

from __future__ import annotations

import re
from collections.abc import Mapping

import pytest

from dcnr.errors import InvalidData, UsageError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import Definition, canonical_json, from_canonical_json, json_bytes, network_id
from dcnr.model.io.yaml_file import dump_definition, load_definition
from dcnr.model.recipe.columns import Choice, applied, choose
from dcnr.model.recipe.dataset import Column
from dcnr.model.recipe.fit import context_of, conversions
from dcnr.model.recipe.recipe import Recipe
from tests.model.recipe.test_fit import columns as dataset

NOISE, X, Y = (Column(name=name, dtype="float32", shape=(4,)) for name in ("noise", "X", "y"))
TEXT = [Column(name=name, dtype="int64", shape=(8,)) for name in ("tokens", "targets")]
FILE = """
name: net
inputs: [{{name: x, node_id: lin, {column}shape: [4]}}]
nodes: [{{id: lin, type: linear, config: {{in_dim: 4, out_dim: 4}}}}, {{id: loss, type: cost, config: {{cost_function: mse}}}}]
edges: [{{from: lin, to: loss}}]
costs: [{{name: distance, node_id: loss{target}}}]
"""


def written(column: str = "", target: str = ", target: y") -> Definition:
    """The definition of a file, with the given keys."""
    return load_definition(FILE.format(column=column, target=target))


def stored(definition: Definition) -> Definition:
    """As an orchestrator returns it."""
    return from_canonical_json(canonical_json(definition))


def chosen(definition: Definition, *columns: Column, wanted: Mapping[str, str] | None = None) -> Choice:
    return choose(definition, columns, source="the table", text=list(columns) == TEXT, wanted=wanted or {})


def test_a_file_has_one_id_whether_it_writes_defaults_or_not() -> None:
    assert network_id(written()) == network_id(written("column: x, "))
    assert network_id(written(target="")) == network_id(written(target=", target: targets"))
    assert written() == written("column: x, ")


def test_a_named_column_is_read_or_missing() -> None:
    """Also where it has the name of its input, as in the files of templates."""
    named = written("column: x, ")
    assert chosen(named, NOISE, Column(name="x", dtype="float32", shape=(4,)), Y) == Choice(columns=(), remarks=())
    has = "the table has noise float32 [4], X float32 [4], y float32 [4]"
    with pytest.raises(
        InvalidData,
        match=re.escape(f"line 3, column 10: input 'x': column 'x' is missing, expected float32 [4]; {has}"),
    ):
        chosen(named, NOISE, X, Y)
    graph = Graph("graph")
    graph.cost("mse", graph.linear(graph.input("x", [4], "float32", column="x"), out_dim=4), target="y")
    with pytest.raises(InvalidData, match=r"test_columns.py, line \d+: input 'x': column 'x' is missing"):
        chosen(graph.definition(), NOISE, X, Y)


def test_an_option_finds_a_column_in_another_letter_case() -> None:
    assert chosen(written(), NOISE, X, Y, wanted={"x": "Noise"}).columns == (("x", "noise"),)


@pytest.mark.parametrize("through_a_file", [False, True])
def test_templates_name_their_columns(through_a_file: bool) -> None:
    mask, ids, labels = (Column(name=n, dtype="int64", shape=(8,)) for n in ("attention_mask", "input_ids", "labels"))
    made = [
        (templates.gpt(layers=1, dim=8, heads=1, vocab=32, context=8), "tokens"),
        (templates.llama(layers=1, dim=8, heads=1, vocab=32, context=8), "tokens"),
        (templates.mlp(8, [4], 1), "x"),
    ]
    for graph, column in made:
        definition = load_definition(dump_definition(graph.definition())) if through_a_file else graph.definition()
        with pytest.raises(InvalidData, match=f"column '{column}' is missing"):
            chosen(definition, mask, ids, labels)


def test_an_input_without_a_column_reads_the_only_one_that_fits() -> None:
    label = Column(name="label", dtype="int64", shape=())
    for definition in (written(), load_definition(dump_definition(written()))):
        found = chosen(definition, label, Y, NOISE)
        assert found.columns == (("x", "noise"),)
        (remark,) = found.remarks
        assert remark.startswith("input 'x' reads column 'noise', because it names none and there is no column 'x'")
        assert "--column x=COLUMN" in remark
        several = (
            r"input 'x' names no column: .* float32 \[4\] .* found 'noise', 'X'; the table has .* --column x=COLUMN"
        )
        with pytest.raises(InvalidData, match=several):
            chosen(definition, Y, NOISE, X)
    assert chosen(written(), Y).columns == (("x", "y"),), "an autoencoder compares its input with itself"
    assert chosen(written(), Column(name="x", dtype="float32", shape=(4,)), Y) == Choice(columns=(), remarks=())


def test_input_and_target_are_never_guessed_from_equal_columns() -> None:
    """Either could be the target, and training on the wrong one would not fail."""
    price, area = (Column(name=name, dtype="float32", shape=(4,)) for name in ("price", "area"))
    with pytest.raises(InvalidData, match=r"input 'x' names no column: .* found 'price', 'area'; .* --column x=COLUMN"):
        chosen(written(target=""), price, area)
    found = chosen(written(target=""), price, area, wanted={"x": "area"})
    assert (found.columns, len(found.remarks)) == ((("targets", "price"), ("x", "area")), 1)
    targets = Column(name="targets", dtype="float32", shape=(4,))
    assert chosen(written(target=""), targets, area).columns == (("x", "area"),)


@pytest.mark.parametrize("convertible", [False, True])
def test_whole_numbers_can_be_meant_where_real_ones_are_needed(convertible: bool) -> None:
    """Whether a csv column has whole numbers is an accident of its values, and does not show which column is the target."""
    rooms, price = Column(name="rooms", dtype="int64", shape=(4,)), Column(name="price", dtype="float32", shape=(4,))
    for definition, columns, said in (
        (written(target=""), [rooms, price], "input 'x' names no column"),
        (written("column: X, ", target=""), [X, rooms, price], "cost 'distance' names no target"),
    ):
        with pytest.raises(InvalidData, match=f"{said}: .* found 'rooms', 'price'"):
            choose(definition, columns, source="the table", text=False, wanted={}, convertible=convertible)


def test_doubles_can_be_meant_where_floats_are_needed() -> None:
    rooms, price = Column(name="rooms", dtype="int64", shape=(4,)), Column(name="price", dtype="float64", shape=(4,))
    with pytest.raises(InvalidData, match=r"input 'x' names no column: .* found 'rooms', 'price'"):
        choose(written(), [rooms, price, Y], source="the table", text=False, wanted={}, convertible=True)
    found = choose(written(), [price, Y], source="the table", text=False, wanted={}, convertible=True)
    assert dict(found.columns)["x"] == "price"


@pytest.mark.parametrize("swapped", [False, True])
def test_dtypes_and_shapes_decide_whatever_the_order(swapped: bool) -> None:
    graph = Graph("digits")
    graph.cost("ce_logits", graph.linear(graph.input("x", [4], "float32"), out_dim=10))
    label, pixels = Column(name="label", dtype="int64", shape=()), Column(name="pixels", dtype="float32", shape=(4,))
    columns = [pixels, label] if swapped else [label, pixels]
    found = chosen(graph.definition(), *columns, Column(name="id", dtype="float64", shape=()))
    assert (found.columns, len(found.remarks)) == ((("targets", "label"), ("x", "pixels")), 2)


def test_costs_without_targets_that_need_different_columns() -> None:
    graph = Graph("two")
    hidden = graph.linear(graph.input("x", [4], "float32"), out_dim=4)
    graph.cost("ce_logits", hidden, id="class")
    graph.cost("mse", hidden, id="value")
    label = Column(name="label", dtype="int64", shape=())
    with pytest.raises(InvalidData, match=r"'class' needs int64 \[\], 'value' needs float32 \[4\]; .* the key target"):
        chosen(graph.definition(), Column(name="x", dtype="float32", shape=(4,)), Y, label)


def test_a_column_of_another_dtype_is_named_with_its_conversion() -> None:
    whole = Column(name="whole", dtype="int64", shape=(4,))
    with pytest.raises(InvalidData, match=r"input 'x': found column 'whole' of int64 .* --dtype whole=float32"):
        chosen(written(), whole, Y)
    with pytest.raises(InvalidData, match=r"cost 'distance': found column 'whole' of int64 .* --dtype whole=float32"):
        chosen(written("column: X, ", target=""), X, whole)


def test_options_in_messages_are_quoted_for_the_shell() -> None:
    wanted = "sepal length (cm)..petal width (cm)"
    with pytest.raises(InvalidData, match=re.escape(f"`dcnr data add FILE --column 'x={wanted}'`")):
        chosen(written(), X, Y, wanted={"x": wanted})
    whole = Column(name="petal width (cm)", dtype="int64", shape=(4,))
    with pytest.raises(InvalidData, match=re.escape("--dtype 'petal width (cm)=float32'")):
        chosen(written(), whole, Y)


def test_several_inputs_without_columns_are_not_guessed() -> None:
    graph = Graph("two")
    total = graph.input("a", [8], "int64"), graph.input("b", [8], "int64")
    left, right = (graph.embedder(x, vocab_size=32, dim=4, id=f"e_{x.name}") for x in total)
    graph.cost("ce_logits", graph.linear(left + right, out_dim=32), target="targets")
    ids = [Column(name=name, dtype="int64", shape=(8,)) for name in ("c", "d", "targets")]
    with pytest.raises(InvalidData, match=r"inputs 'a', 'b' name no columns.* --column a=COLUMN"):
        chosen(graph.definition(), *ids)
    assert chosen(graph.definition(), *ids, wanted={"a": "d"}).columns == (("a", "d"), ("b", "c"))
    assert chosen(graph.definition(), *TEXT).columns == (("a", "tokens"), ("b", "tokens"))


def test_a_stored_network_reads_another_column_only_in_text() -> None:
    """Whether its file named the column is no longer known."""
    with pytest.raises(InvalidData, match="input 'x': column 'x' is missing"):
        chosen(stored(written()), NOISE, X, Y)
    graph = Graph("words")
    hidden = graph.embedder(graph.input("words", [8], "int64"), vocab_size=32, dim=4)
    graph.cost("ce_logits", graph.linear(hidden, out_dim=32))
    found = chosen(stored(graph.definition()), *TEXT)
    assert (found.columns, len(found.remarks)) == ((("words", "tokens"),), 1)


def test_a_cost_without_a_target_reads_targets_or_the_only_column_left() -> None:
    definition = written("column: X, ", target="")
    targets = Column(name="targets", dtype="float32", shape=(4,))
    assert chosen(definition, X, Y, targets) == Choice(columns=(), remarks=())
    found = chosen(definition, X, Y)
    assert found.columns == (("targets", "y"),)
    assert found.remarks[0].startswith("cost 'distance' compares with column 'y', the only one that no input reads")
    with pytest.raises(InvalidData, match=r"cost 'distance' names no target: .* found 'noise', 'y'; .*targets=COLUMN"):
        chosen(definition, NOISE, X, Y)
    with pytest.raises(InvalidData, match=r"cost 'distance' names no target: .* found none"):
        chosen(definition, X)


def test_users_choose_columns_by_input_and_target() -> None:
    for definition in (written(), written("column: x, "), written("column: other, "), stored(written())):
        found = chosen(definition, NOISE, X, Y, wanted={"x": "X", "y": "noise"})
        assert found == Choice(columns=(("x", "X"), ("y", "noise")), remarks=())
        read = applied(definition, found.columns)
        assert ([i.column for i in read.inputs], [c.target for c in read.costs]) == (["X"], ["noise"])
    with pytest.raises(
        UsageError, match="column z=X: model 'net' has no input and no target 'z', expected one of x, y"
    ):
        chosen(written(), X, Y, wanted={"z": "X"})
    with pytest.raises(InvalidData, match="column x=z: there is no column 'z'; the table has X"):
        chosen(written(), X, Y, wanted={"x": "z"})


def test_one_name_cannot_mean_two_columns() -> None:
    """An input and a cost may share a name as long as the record can tell what they read."""
    definition = load_definition(FILE.format(column="column: X, ", target="").replace("name: x", "name: targets"))
    with pytest.raises(UsageError, match="'targets' is the name of an input and the target of a cost"):
        chosen(definition, X, Y)


def test_a_recipe_keeps_the_choice() -> None:
    recipe = Recipe(steps=1, columns=(("x", "X"), ("y", "noise")))
    assert recipe.to_json()["columns"] == {"x": "X", "y": "noise"}
    assert Recipe.from_bytes(json_bytes(recipe.to_json())) == recipe
    assert "columns" not in Recipe(steps=1).to_json()
    for wrong in (["x"], {"x": 1}, {"": "x"}, "x", [["x", "X"]]):
        with pytest.raises(UsageError, match=r"malformed recipe|columns must be"):
            Recipe.from_json({"steps": 1, "columns": wrong})
    with pytest.raises(UsageError, match="columns must be pairs of names, sorted"):
        Recipe(steps=1, columns=(("y", "a"), ("x", "b")))


def test_an_orchestrator_checks_the_columns_of_the_recipe() -> None:
    """It knows neither the file nor the user's choices, and older clients make none."""
    network, data = analyse(stored(written())), dataset(NOISE, X, Y)

    def check(**columns: str) -> int:
        return context_of(network, data, Recipe(steps=1, columns=tuple(sorted(columns.items()))))

    assert check() == check(x="X") == check(x="X", y="noise") == 0
    with pytest.raises(InvalidData, match="input 'x': column 'z' is missing"):
        check(x="z")
    with pytest.raises(InvalidData, match="input 'x': column 'x' is missing"):
        check(x="x")
    with pytest.raises(InvalidData, match="cost 'distance': column 'z' is missing"):
        check(y="z")
    with pytest.raises(UsageError, match="model 'net' has no input and no target 'q'"):
        check(q="X")


def test_names_are_found_in_both_spellings_of_their_letters() -> None:
    """A dataset of an older version may have the spelling of its file."""
    one, two = "caf\u00e9", "cafe\u0301"
    for asked, stored in ((one, two), (two, one)):
        graph = Graph("g")
        graph.cost("mse", graph.linear(graph.input("x", [2], "float32", column=asked), out_dim=2), target=asked)
        columns = (Column(name=stored, dtype="float32", shape=(2,)),)
        found = choose(graph.definition(), columns, source="data", text=False, wanted={"x": asked})
        assert dict(found.columns) == {"x": stored, asked: stored}


def numbers(*names: str, dtype: str = "int64") -> list[Column]:
    return [Column(name=name, dtype=dtype, shape=()) for name in names]


@pytest.mark.parametrize(
    ("columns", "option"),
    [
        (numbers("a", "b", "c", "d"), "x=a..d"),
        ([*numbers("Id"), *numbers("a", "b", "c", "d", dtype="float32")], "x=a..d"),
        (numbers("label", "pixel0", "pixel1", "pixel2", "pixel3"), "x=pixel0..pixel3"),
        (numbers("label", "1x1", "1x2", "2x1", "2x2"), "x=1x1..2x2"),
        (numbers("a", "b", "c", "d", "outcome"), "x=a..d"),
        (numbers("a", "b", "c", "d", "y"), "x=a..d"),
        (numbers("y", "a", "b", "c", "d"), "x=a..d"),
        (numbers("petal width", "b", "c", "d"), "'x=petal width..d'"),
    ],
)
@pytest.mark.parametrize("column", ["column: x, ", ""])
def test_the_option_that_combines_columns_is_ready_to_copy(columns: list[Column], option: str, column: str) -> None:
    for new, said in (
        (True, f"To read 4 columns as one, add --column {option}"),
        (False, "dcnr data add FILE --column"),
    ):
        with pytest.raises(InvalidData, match=re.escape(said)) as caught:
            choose(written(column), columns, source="the table", text=False, wanted={}, left_out=() if new else None)
        assert option in str(caught.value)


def test_no_option_is_named_that_cannot_help() -> None:
    for columns in (numbers("a", "b", "c"), [*numbers("a", "b"), X, *numbers("c", "d")]):
        with pytest.raises(InvalidData) as caught:
            choose(written("column: x, "), columns, source="the table", text=False, wanted={}, left_out=())
        assert ".." not in str(caught.value)


def test_a_column_of_text_is_named_with_the_option_that_numbers_it() -> None:
    graph = Graph("flowers")
    graph.cost("ce_logits", graph.linear(graph.input("x", [4], "float32"), out_dim=3), target="y", id="loss")
    x = Column(name="x", dtype="float32", shape=(4,))
    for text, said in (
        ("y", "Column 'y' contains text: --classes y numbers its values"),
        ("Species", "If 'Species' is meant, which contains text, add --classes Species --column y=Species"),
    ):
        with pytest.raises(InvalidData, match=f"cost 'loss': column 'y' is missing.* {said}"):
            choose(graph.definition(), [x], source="t", text=False, wanted={}, left_out=["id", text])


def test_messages_name_a_few_of_many_columns() -> None:
    columns = numbers(*(f"pixel{number}" for number in range(784)))
    for wanted, names in (({}, "column: X, "), ({"x": "pixel"}, ""), ({}, "")):
        with pytest.raises(InvalidData, match=r"pixel0 .*774 more, .*pixel783") as caught:
            choose(written(names), columns, source="the table", text=False, wanted=wanted)
        assert len(str(caught.value)) < 700


def test_a_flat_column_gets_the_shape_of_its_input() -> None:
    graph = Graph("image")
    pixels = graph.input("x", [1, 2, 2], "float32")
    graph.cost("mse", graph.linear(graph.flatten(pixels), out_dim=1), target="y")
    network = analyse(graph.definition())
    flat = [Column(name="x", dtype="int64", shape=(4,)), Column(name="y", dtype="float32", shape=())]
    assert conversions(network, flat, ()) == {
        "x": Column(name="x", dtype="float32", shape=(1, 2, 2)),
        "y": Column(name="y", dtype="float32", shape=(1,)),
    }
    # Axes in another order would mix up the numbers.
    assert "x" not in conversions(network, [Column(name="x", dtype="float32", shape=(2, 2, 1)), flat[1]], ())
