"""One declaration of a training option gives its flag, its keyword and its value in the recipe."""

import asyncio
import inspect
from dataclasses import fields

import pytest

from dcnr.cli.main import parser
from dcnr.client.blocking import Client
from dcnr.client.connect import AsyncClient
from dcnr.client.train_options import TrainOptions
from dcnr.model.lora import LoRA
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.options import options_of
from dcnr.model.recipe.recipe import AdamW, Linear, Recipe, RecipeOptions


@pytest.mark.parametrize("name", options_of(TrainOptions))
def test_an_option_is_a_flag_and_a_documented_keyword(name: str) -> None:
    declared = options_of(TrainOptions)[name]
    (flag,) = (one for one in parser().commands["train"].params if one.name == name)
    assert flag.opts == [f"--{name.replace('_', '-')}"]
    assert flag.default == (None if declared.metadata["unset"] else declared.default)
    assert (flag.rich_help_panel or "") == declared.metadata["heading"]
    assert inspect.signature(Client.train).parameters[name].default == declared.default
    assert f"``{name}``: {declared.metadata['help']}" in inspect.getdoc(Client.train)


def test_only_model_and_data_are_positional() -> None:
    parameters = inspect.signature(AsyncClient.train).parameters.values()
    assert [one.name for one in parameters if one.kind != one.KEYWORD_ONLY] == ["self", "model", "data"]


def test_options_of_the_recipe_reach_it() -> None:
    assert {one.name for one in fields(RecipeOptions)} == options_of(RecipeOptions).keys()
    chosen = {"steps": 3, "batch_size": 16, "gradient_bits": 8, "delay": 1}
    assert TrainOptions("model", "data", **chosen).recipe() == Recipe(**chosen)


def test_an_unknown_keyword_names_the_method() -> None:
    with pytest.raises(TypeError, match=r"AsyncClient\.train\(\) got an unexpected keyword argument 'lr'"):
        asyncio.run(AsyncClient.train(None, "model", "data", lr=0.1))


def chats(examples, mean_tokens=200.0, longest=1000):
    return DataSize(train=examples, validation=3, mean_tokens=mean_tokens, chat=True, longest=longest)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, (8, 4)),
        ({"batch_size": 32}, (32, 4)),
        ({"batch_size": 2}, (2, 2)),
        ({"batch_size": 9}, (9, 3)),
        ({"batch_size": 7}, (7, 1)),
        ({"microbatches": 2}, (8, 2)),
        ({"microbatches": 3}, (9, 3)),
    ],
)
def test_batch_size_and_microbatches_follow_each_other(given, expected) -> None:
    recipe = TrainOptions("model", "data", steps=1, **given).recipe()
    assert (recipe.batch_size, recipe.microbatches) == expected


@pytest.mark.parametrize("examples", [1, 5, 47, 380, 5_000, 49_500])
def test_lora_needs_no_other_option(examples) -> None:
    recipe = TrainOptions("model", "data", lora=LoRA()).recipe(chats(examples))
    assert (recipe.gradient_bits, recipe.rows) == (8, 1)
    assert recipe.batch_size <= examples <= recipe.steps * recipe.batch_size
    assert examples < 47 or 50 <= recipe.steps <= 800
    assert 3e-4 <= recipe.optimizer.lr <= 1e-3
    assert 1 <= recipe.schedule.warmup <= recipe.steps / 10
    assert recipe.eval_every % recipe.checkpoint_every == 0
    assert recipe.steps / recipe.eval_every <= 5


@pytest.mark.parametrize("lora", [None, LoRA()])
def test_a_default_batch_has_no_more_examples_than_the_data(lora) -> None:
    options = [TrainOptions("model", "data", steps=1, lora=lora, microbatches=count) for count in (None, 2, 3, 5)]
    assert [one.recipe(chats(5)).batch_size for one in options] == [5, 4, 3, 5]


def test_only_short_examples_share_a_microbatch() -> None:
    options = TrainOptions("model", "data", steps=1, batch_size=64)
    assert [options.recipe(chats(100, mean)).rows for mean in (5, 40, 90, 500)] == [16, 4, 2, 1]
    assert [options.recipe(chats(100, 130, longest)).rows for longest in (140, 200)] == [4, 1], "or of even length"


def test_what_the_user_chose_beats_the_defaults_of_lora() -> None:
    chosen = {"steps": 40, "batch_size": 6, "microbatches": 2, "gradient_bits": 0, "eval_every": 0, "eval_batches": 1}
    chosen |= {"optimizer": AdamW(lr=0.1, weight_decay=0.5), "schedule": Linear(), "lora": LoRA(4)}
    assert TrainOptions("model", "data", **chosen).recipe(chats(100)) == Recipe(**chosen)
    partly = TrainOptions("model", "data", **chosen, unchosen=("lr", "warmup")).recipe(chats(100))
    assert (partly.optimizer, partly.schedule) == (AdamW(lr=1e-3, weight_decay=0.5), Linear(warmup=2))


@pytest.mark.parametrize(("mean_tokens", "rows"), [(30.0, 4), (100.0, 2), (128.0, 1), (320.0, 1)])
def test_with_an_int8_base_examples_share_a_microbatch_until_it_has_128_tokens(mean_tokens, rows) -> None:
    options = TrainOptions("model", "data", lora=LoRA(base_precision="int8"), batch_size=32)
    assert options.recipe(chats(1000, mean_tokens, round(mean_tokens))).rows == rows


@pytest.mark.parametrize(
    ("parallel", "others", "bits"),
    [
        ("data", {}, 8),
        ("data", {"gradient_bits": 16}, 16),
        ("data", {"exact": "mixed"}, 8),
        ("data", {"lora": LoRA(), "delay": 1}, 8),
        ("pipeline", {}, 0),
        ("pipeline", {"gradient_bits": 0, "redundancy": 2}, 0),
        ("pipeline", {"lora": LoRA(base_precision="int8")}, 0),
    ],
)
def test_parallel_gives_the_recipe_of_its_gradient_bits(parallel: str, others: dict, bits: int) -> None:
    expected = TrainOptions("model", "data", steps=9, **others | {"gradient_bits": bits}).recipe(chats(100))
    assert TrainOptions("model", "data", steps=9, parallel=parallel, **others).recipe(chats(100)) == expected
