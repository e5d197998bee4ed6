"""A model's named chat templates render as in ``transformers``, and its answers end where its tokenizer or its template says."""

import json

import pytest

from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.formats.small_files import read_template
from dcnr.compute.inference.special_tokens import document_separator, end_tokens
from tests.compute.formats.text_folders import CHATML, byte_level
from tests.tool_templates import TEMPLATES, TOOLS, call_format

NAMED = {
    "default": f"\n  {CHATML}\n\n",
    "tool_use": "{% macro shown() %}Tools:{% endmacro %}{{ shown() }}" + TEMPLATES["hermes 3"] + "\n  ",
    "rag": "  {% for m in messages %}{{ m.content }}{% endfor %}!\r\n",
}
QUESTION = [{"role": "user", "content": "Rain?"}]


def rendered(template, messages=QUESTION, **variables):
    return render(template, {"messages": messages, "add_generation_prompt": True, **variables}, 10**4)["text"]


@pytest.mark.parametrize("files", [True, False], ids=["files", "tokenizer_config.json"])
def test_each_named_template_renders_as_in_transformers(transformers, tmp_path, files):
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=byte_level(), chat_template=NAMED)
    tokenizer.save_pretrained(tmp_path, save_jinja_files=files)
    merged = read_template(tmp_path)
    for ours, theirs in (({}, {}), ({"tools": TOOLS[:1]},) * 2, ({"template_name": "rag"}, {"chat_template": "rag"})):
        expected = tokenizer.apply_chat_template(QUESTION, tokenize=False, add_generation_prompt=True, **theirs)
        assert rendered(merged, **ours) == expected
    assert call_format(merged) == call_format(TEMPLATES["hermes"])


@pytest.mark.parametrize("names", [["tool_use"], ["default", "tool_use"]])
def test_calls_in_the_history_are_rendered_without_tools(tmp_path, names):
    listed = [{"name": name, "template": NAMED[name]} for name in names]
    (tmp_path / "tokenizer_config.json").write_text(json.dumps({"chat_template": listed}))
    call = {"role": "assistant", "content": "", "tool_calls": [{"function": {"name": "clock", "arguments": {}}}]}
    assert '"name": "clock"' in rendered(read_template(tmp_path), [*QUESTION, call, {"role": "tool", "content": "9"}])


def test_an_answer_ends_at_the_end_token_of_the_tokenizer_or_of_the_template():
    added = {0: "<|endoftext|>", 1: "<|im_end|>", 2: "<end_of_turn>"}
    tuned, base = ({"eos_token_id": [0], "tokenizer_config": {"eos_token": added[token]}} for token in (1, 0))
    assert end_tokens(tuned, added, 0) == end_tokens(base, added, 0, CHATML) == (0, 1)
    assert end_tokens(base, added, 0) == (0,)
    assert document_separator(tuned, added, 0) == 0
