"""Prompts of conversations, and templates that somebody made to do harm."""

import asyncio
import os
import sys

import pytest

from dcnr.base.limits import Limits
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.errors import Unavailable, UsageError
from tests.portable import UNDER_WINE

pytestmark = pytest.mark.portable


CHAT = [{"role": "system", "content": "Be <brief>."}, {"role": "user", "content": "Hi"}]
MARKED = """\
{%- if messages[0]['role'] == 'system' %}
    {%- set rest = messages[1:] %}
{%- endif %}
{{- bos_token }}
{%- for message in messages %}
    {%- if loop.index > 5 %}{% break %}{% endif %}
    {{- '<|im_start|>' + message.role + '\\n' }}
    {%- generation %}
    {{- message.content | trim + '<|im_end|>\\n' }}
    {%- endgeneration %}
{%- endfor %}
{%- if add_generation_prompt %}
    {{- '<|im_start|>assistant\\n' }}
{%- endif %}"""


async def test_published_templates_and_a_plain_one():
    async with ChatTemplates() as templates:
        assert await templates.render("", CHAT) == "Be <brief>.\n\nUser: Hi\n\nAssistant:"
        found = await templates.render(MARKED, CHAT, variables={"bos_token": "<s>"})
        assert found == (
            "<s><|im_start|>system\nBe <brief>.<|im_end|>\n<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n"
        )
        found = await templates.render("{{ messages | tojson }} {{ strftime_now('%Y') }}", CHAT[:1])
        assert found.startswith('[{"role": "system", "content": "Be <brief>."}] 20')


async def test_templates_run_where_the_memory_limit_is_refused(tmp_path, monkeypatch):
    """As on macOS."""
    refusal = "import resource\ndef refuse(*_): raise ValueError\nresource.setrlimit = refuse\n"
    (tmp_path / "sitecustomize.py").write_text(refusal)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    async with ChatTemplates() as templates:
        assert await templates.render("{{ messages | length }}", CHAT) == "2"


async def test_nothing_is_imported_from_the_current_folder(tmp_path, monkeypatch):
    (tmp_path / "random.py").write_text("raise SystemExit(3)")
    monkeypatch.chdir(tmp_path)
    async with ChatTemplates() as templates:
        assert await templates.render("{{ messages | length }}", CHAT) == "2"


@pytest.mark.trial
@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{{ raise_exception('no system messages here') }}", "^no system messages here$"),
        ("{{ '%c' % 55296 }}", "cannot be used"),
        ("{% for %}", "cannot be used"),
        ("{{ messages.append(1) }}", "cannot be used"),
        ("{{ ''.__class__.__mro__ }}", "cannot be used"),
        ("{{ messages[7].content.x }}", "cannot be used"),
        ("{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}", "for more than 0.2 s"),
        ("{% for a in range(9999) %}{{ messages }}{% endfor %}", "more than 10,000 characters"),
        pytest.param(
            "{{ 'x' * 10 ** 10 }}",
            "too much memory",
            marks=pytest.mark.skipif(sys.platform == "darwin" or UNDER_WINE, reason="macOS and Wine ignore the limit"),
        ),
        ("{{ 'x'.center(999) * 999999 | length }}", "cannot be used|too much memory"),
    ],
)
async def test_a_template_that_fails_harms_nobody_else(template, message):
    async with ChatTemplates(Limits(template_cpu_s=0.2, template_characters=10_000)) as templates:
        with pytest.raises(UsageError, match=message):
            await templates.render(template, CHAT)
        assert await templates.render("{{ messages | length }}", CHAT) == "2"


async def test_closing_ends_a_rendering_in_progress():
    async with ChatTemplates() as templates:
        slow = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}"
        await templates.render("starts the process", CHAT)
        rendering = asyncio.create_task(templates.render(slow, CHAT))
        await asyncio.sleep(0)
    with pytest.raises(Unavailable, match="has ended"):
        await rendering
