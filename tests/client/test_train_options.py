"""One declaration of a training option gives its flag, its keyword and its value in the recipe."""

import asyncio
import inspect
from dataclasses import fields

import pytest

from dcnr.cli.main import parser
from dcnr.client.blocking import Client
from dcnr.client.connect import AsyncClient
from dcnr.client.train_options import TrainOptions
from dcnr.session.options import options_of
from dcnr.session.recipe import Recipe, RecipeOptions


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
