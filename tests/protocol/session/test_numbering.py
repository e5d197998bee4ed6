"""Weights that go on with other data must find the same tokens and classes behind the same numbers."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.errors import InvalidData
from dcnr.ids import Sha256
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import Definition
from dcnr.model.recipe.dataset import Classes, Column, Manifest, kept_name
from dcnr.model.templates import gpt
from dcnr.protocol.session.numbering import Learned, check_numbers
from tests.model.recipe.test_fit import A, X, Y, classifier, columns, text

GPT = analyse(gpt(layers=1, dim=8, heads=2, vocab=300, context=4).definition()).definition
TABLE = analyse(classifier().definition()).definition
B = Sha256("b" * 64)


def labelled(*labels: str, column: str = "y") -> Manifest:
    """A table whose column of classes has these labels; without any, it has numbers."""
    manifest = columns(X, replace(Y, name=column))
    return replace(manifest, classes=(Classes(column=column, labels=labels),)) if labels else manifest


def tokenized(sha256: Sha256, kind: str = "bpe:300") -> Manifest:
    manifest = text(100)
    assert manifest.tokenizer is not None
    return replace(manifest, tokenizer=replace(manifest.tokenizer, sha256=sha256, kind=kind))


def learned(manifest: Manifest | None, tokenizer: str = "") -> Learned:
    definition = GPT if tokenizer else TABLE
    return Learned(name="first", tokenizer=tokenizer, columns=(), definition=definition, manifest=manifest)


def check(manifest: Manifest, before: Learned) -> list[str]:
    return check_numbers(before, GPT if manifest.kind == "text" else TABLE, (), manifest)


@pytest.mark.parametrize("deleted", [False, True])
def test_text_needs_the_tokenizer_of_the_weights(deleted: bool) -> None:
    before = learned(None if deleted else tokenized(A), tokenizer=A)
    assert check(tokenized(A, "file"), before) == []
    with pytest.raises(
        InvalidData, match=r"dataset 'book' has other token numbers than .* `dcnr data add --like first`"
    ):
        check(tokenized(B), before)


def test_a_tokenizer_that_was_trained_on_the_text_cannot_be_that_of_a_table() -> None:
    """Whoever made tokens without DCNR can name the tokenizer."""
    before = learned(columns(X, Y))
    assert check(tokenized(A, "file"), before) == check(tokenized(A, "bytes"), before) == []
    with pytest.raises(InvalidData, match=r"its tokenizer was trained on its own text"):
        check(tokenized(A), before)


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (("bird", "cat", "dog"), ("bird", "cat", "dog")),
        (("bird", "cat", "dog"), ("bird", "cat")),
        (("bird", "cat"), ("bird", "cat", "dog")),
        ((), ()),
        ((), ("0", "1", "2")),
        (("0", "1"), ()),
    ],
)
def test_classes_keep_their_numbers(before: tuple[str, ...], now: tuple[str, ...]) -> None:
    assert check(labelled(*now), learned(labelled(*before))) == []


@pytest.mark.parametrize(
    ("before", "now", "said", "remedy"),
    [
        (("bird", "cat", "dog"), ("cat", "dog"), "class 0 is 'cat', and was 'bird'", "`--like first`"),
        (("bird", "dog"), ("bird", "cat", "dog"), "class 1 is 'cat', and was 'dog'", "`--like first`"),
        (("1", "2", "3"), (), "class 0 is '0', and was '1'", "`--classes y --like first`"),
        ((), ("1", "2", "3"), "class 0 is '1', and was '0'", "leave 'y' out of --classes"),
    ],
)
def test_classes_with_other_numbers_are_refused(
    before: tuple[str, ...], now: tuple[str, ...], said: str, remedy: str
) -> None:
    with pytest.raises(InvalidData, match=rf"column 'y' .*{said}.*{remedy}"):
        check(labelled(*now), learned(labelled(*before)))


@pytest.mark.parametrize(
    ("before", "now", "said"),
    [
        (None, labelled("cat", "dog"), "the dataset of that session was deleted"),
        (labelled(), labelled("cat", "dog"), "its column has numbers in place of labels"),
        (labelled("cat", "dog"), labelled(), "this column has numbers in place of labels"),
    ],
)
def test_numberings_that_cannot_be_compared_are_reported(before: Manifest | None, now: Manifest, said: str) -> None:
    (remark,) = check(now, learned(before))
    assert remark.startswith("column 'y': it is not known whether")
    assert remark.endswith(said)


def test_numbers_without_labels_need_no_comparison() -> None:
    assert check(labelled(), learned(None)) == []


def test_columns_are_compared_by_what_reads_them() -> None:
    """Their names may differ, and one dataset may have several columns of classes."""
    before = learned(labelled("bird", "cat", column="kind"))
    before = replace(before, columns=(("y", "kind"),))
    species = labelled("cat", "dog", column="species")
    with pytest.raises(InvalidData, match=r"column 'species' .*class 0 is 'cat', and was 'bird'"):
        check_numbers(before, TABLE, (("y", "species"),), species)
    both = replace(
        columns(X, Y, replace(Y, name="z")), classes=(*labelled("bird").classes, *labelled("a", column="z").classes)
    )
    assert check_numbers(before, TABLE, (), both) == []


def test_a_node_without_parameters_may_be_new_before_the_cost() -> None:
    """Then the name of the target tells which columns to compare."""

    def bent(target: str) -> Definition:
        g = Graph("classifier")
        hidden = g.relu(g.linear(g.relu(g.input("x", [64], "float32")), out_dim=10))
        g.cost("ce_logits", hidden, target=target, id="loss")
        return analyse(g.definition()).definition

    before = learned(labelled("bird", "cat"))
    with pytest.raises(InvalidData, match=r"column 'y' .*class 0 is 'cat', and was 'bird'"):
        check_numbers(before, bent("y"), (), labelled("cat"))
    assert check_numbers(before, bent("y"), (), labelled("bird")) == []
    (remark,) = check_numbers(before, bent("kind"), (), labelled("cat", column="kind"))
    assert remark.endswith("because no input and no target of that session has the name 'kind'")


def featured(*labels: str) -> Manifest:
    """A table with classes among the elements of ``x``."""
    kept = Column(name=kept_name("color", "x"), dtype="int64", shape=())
    return replace(columns(X, Y, kept), classes=(Classes(column=kept.name, labels=labels),))


def test_classes_within_a_column_are_compared() -> None:
    before = learned(featured("blue", "green", "red"))
    assert check(featured("blue", "green"), before) == []
    with pytest.raises(
        InvalidData, match=r"column 'color' in 'x' .*class 0 is 'green', and was 'blue'.*`--like first`"
    ):
        check(featured("green", "red"), before)
    (remark,) = check(columns(X, Y), before)
    assert remark.startswith("column 'color' in 'x': it is not known whether")
    assert before.labels({}) == {"color": ("blue", "green", "red")}


def test_a_converted_column_has_the_classes_of_the_original() -> None:
    kept = Column(name=kept_name("y", "y"), dtype="int64", shape=())
    copy = columns(X, replace(Y, dtype="float32"), kept)
    before = learned(replace(copy, classes=(Classes(column=kept.name, labels=("1", "2")),)))
    assert check(labelled("1", "2"), before) == []
    with pytest.raises(InvalidData, match=r"column 'y' .*class 1 is '3', and was '2'"):
        check(labelled("1", "3"), before)


def test_labels_are_found_under_the_names_that_new_files_can_have() -> None:
    before = learned(labelled("bird", "cat", column="species"))
    before = replace(before, columns=(("y", "species"),))
    labels = ("bird", "cat")
    assert before.labels({}) == {"species": labels, "y": labels}
    assert before.labels({"x": "a..d", "y": "kind"})["kind"] == labels
