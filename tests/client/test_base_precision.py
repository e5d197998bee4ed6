"""The client's choice of LoRA's base precision."""

from dataclasses import replace

import pytest

from dcnr.client.base_precision import with_base_precision
from dcnr.errors import UsageError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import Optimizer, Recipe
from tests.orchestrator.test_int8_base import MODEL, new, without_kernels

RECIPE = Recipe(steps=1, gradient_bits=8, lora=LoRA(4))
HALF = analyse(replace(MODEL.definition, precision="bf16"))
WIDE_HEAD = analyse(templates.gpt(layers=1, dim=4098, heads=1, vocab=8, context=4).definition())


@pytest.mark.parametrize(
    ("exact", "model", "nodes", "said"),
    [
        ("best", MODEL, [new("a"), new("b"), without_kernels("c")], "int8, because"),
        ("best", MODEL, [], "int8, because"),
        ("mixed", MODEL, [new("a")], "float32, because a mixed session"),
        ("portable", MODEL, [new("a")], "float32, because a portable session"),
        ("best", HALF, [new("a")], "float32, because VNode"),
        ("best", WIDE_HEAD, [new("a")], "float32, because VNode"),
        ("best", MODEL, [without_kernels("a")], "float32, because no trusted PNode"),
        ("best", MODEL, [new("a", untrusted=True), without_kernels("b")], "float32, because no trusted PNode"),
        ("best", MODEL, [replace(new("a"), leaving=True), without_kernels("b")], "float32, because no trusted PNode"),
        ("best", MODEL, [replace(without_kernels("a"), colour="gone")], "int8, because"),
    ],
)
def test_the_choice_and_its_reason(exact, model, nodes, said):
    lora, why = with_base_precision(replace(RECIPE, exact=exact), model, nodes)
    assert why.startswith(said)
    assert lora == LoRA(4, base_precision=said.partition(",")[0])


def test_muon_in_bfloat16_keeps_the_float32_base():
    recipe = replace(RECIPE, optimizer=Optimizer(kind="muon", muon_dtype="bfloat16"))
    assert replace(recipe, lora=with_base_precision(recipe, MODEL)[0]).base_precision == "float32"


@pytest.mark.parametrize("lora", [None, LoRA(base_precision="int8"), LoRA(base_precision="float32")])
def test_the_choice_of_the_user_stays(lora):
    recipe = replace(RECIPE, lora=lora)
    assert with_base_precision(recipe, MODEL, [without_kernels("a")]) == (lora, "")


def test_float32_is_stored_as_before_there_was_a_choice():
    stored = replace(RECIPE, lora=LoRA(4, base_precision="float32")).to_json()
    assert stored == RECIPE.to_json()
    assert stored["lora"] == {"rank": 4, "alpha": 8.0, "targets": "all-linear"}
    assert Recipe.from_json(stored).base_precision == "float32"


@pytest.mark.parametrize("exact", ["mixed", "portable"])
def test_int8_is_refused_with_other_classes(exact):
    with pytest.raises(UsageError, match=f"exact {exact} needs a float32 base"):
        replace(RECIPE, exact=exact, lora=LoRA(base_precision="int8"))
