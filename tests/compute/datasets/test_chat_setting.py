"""A community's setting gives the same prompt in serving and in training, on any later day."""

import asyncio

import pytest

from dcnr.documents.grounding.prompt import Setting, with_setting
from tests.chats import talk
from tests.compute.datasets.test_chat_families import examples, model_with
from tests.compute.datasets.test_chat_targets import _without_sandbox  # noqa: F401 - A fixture.

TURNS = (
    "{% for one in messages %}{{ one.role }}: {{ one.content }}<|im_end|>{% endfor %}"
    "{% if add_generation_prompt %}assistant: {% endif %}"
)


@pytest.mark.parametrize(
    ("head", "beginning"),
    [
        ("{{ strftime_now('%d %B %Y') }} ", "03 February 2001 system: "),
        ("{{ date_string | default('26 Jul 2024') }} ", "03 Feb 2001 system: "),
        ("{{ messages[0] | list }}", "['role', 'content']"),
        ("{% if messages[0].role == 'system' %}{{ raise_exception('no system role') }}{% endif %}", "user: "),
    ],
)
async def test_a_template_gets_the_settings_date_and_needs_no_system_role(head, beginning):
    model, messages = model_with(head + TURNS), with_setting(talk("Why?", "So."), Setting("Rowers", "2001-02-03"))
    prompt = (await model.conversation(messages[:-1], {"add_generation_prompt": True})).tokens
    text = model.tokenizer.decode(prompt)
    assert text.startswith(beginning)
    assert text.index("Rowers") < text.index("Why?")
    (example,) = await asyncio.to_thread(examples, model, {"messages": messages})
    assert example.tokens[: len(prompt)] == prompt
