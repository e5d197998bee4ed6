"""Prompts, loss masks and tool calls of the families whose templates rewrite earlier answers, with ``transformers`` as the oracle.

A long trial checks the published templates: ``CHAT_TEMPLATES`` names folders with ``*.jinja`` files, separated as in ``PATH``, such as
``trl/chat_templates`` of TRL and ``models/templates`` of llama.cpp.
"""

import json
import os
import re
from dataclasses import replace
from functools import cache
from pathlib import Path

import pytest
from tokenizers import AddedToken, Tokenizer

from dcnr.client.evaluation.answers import without_reasoning
from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.messages import read_conversation
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.text import load_tokenizer, train_tokenizer
from dcnr.compute.inference.chat.output import OutputFormat, OutputParser, has_thinking_switch, reasoning_markers
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.matcher import Grammar, Vocabulary
from dcnr.compute.inference.detokenizer import Detokenizer, decoded
from dcnr.gateway.text_models import TextModel
from tests import family_templates as own
from tests.chats import examples_of, release_with, talk
from tests.compute.datasets.test_chat_targets import _without_sandbox  # noqa: F401 - A fixture.
from tests.compute.formats.conftest import _imported
from tests.compute.formats.test_chat_examples import LLAMA3
from tests.tool_templates import call_format

PUBLISHED = re.compile(r"\bgemma-?[34]|qwen3(?!.*(asr|vl|coder))|granite-4|ministral-3|smollm3", re.IGNORECASE)
FILES = [
    path
    for folder in filter(None, os.environ.get("CHAT_TEMPLATES", "").split(os.pathsep))
    for path in sorted(Path(folder).glob("*.jinja"))
    if PUBLISHED.search(path.stem) and not path.stem.endswith("_training")
]
TEMPLATES = pytest.mark.parametrize(
    "template",
    [
        *(pytest.param(getattr(own, name), id=name) for name in ("QWEN3_5", "GEMMA4", "SMOLLM3", "MINISTRAL3")),
        *(pytest.param(path.read_text(), id=path.stem, marks=pytest.mark.trial(long=True)) for path in FILES),
    ],
)
SPECIAL = (
    *("<s>", "</s>", "<start_of_turn>", "<end_of_turn>", "<|start_of_role|>", "<|end_of_role|>", "<|end_of_text|>"),
    *("[INST]", "[/INST]", "[THINK]", "[/THINK]", "[TOOL_CALLS]", "[ARGS]", "[TOOL_RESULTS]", "[/TOOL_RESULTS]"),
    *(*own.QWEN3_5_SPECIAL, *own.GEMMA4_SPECIAL, *own.GEMMA4_MARKERS),
)
SCHEMA = {
    "type": "object",
    "properties": {
        "zip": {"type": "string"},
        "days": {"type": "integer"},
        "hourly": {"type": "boolean"},
        "unit": {"type": "string", "enum": ["C", "F"], "description": "Of temperatures."},
        "also": {"type": "array", "items": {"type": "object", "properties": {"city": {"type": "string"}}}},
    },
    "required": ["zip"],
    "additionalProperties": False,
}
TOOLS = [{"type": "function", "function": {"name": "weather", "description": "A forecast.", "parameters": SCHEMA}}]
ARGUMENTS = [{"zip": "150", "days": 2, "hourly": True, "unit": "C", "also": [{"city": 'Köln "Süd"\n'}]}, {"zip": "7"}]


@cache
def tokenizer_data():
    """A tokenizer that merges line breaks, so that the end of a prompt and the beginning of an answer can merge."""
    inner = Tokenizer.from_str(train_tokenizer(["The weather\n\n\nis fine.\n\n"] * 9, 280).to_json().decode())
    inner.pre_tokenizer = LLAMA3.tokenizer.pre_tokenizer  # Like Qwen's, it keeps line breaks together.
    inner.add_special_tokens(list(SPECIAL))
    inner.add_tokens([AddedToken(name, normalized=False) for name in own.QWEN3_5_MARKERS])
    return inner.to_str().encode()


def model_with(template):
    """A model that only names its EOS token, so that the others that end a response must be found in its template."""
    named = {"bos_token": "<s>", "eos_token": "<|end_of_text|>" if "<|end_of_text|>" in template else "</s>"}
    release = release_with(template, {"tokenizer_config": named})
    tokenizer = load_tokenizer(tokenizer_data())
    return TextModel(tokenizer=tokenizer, release=release, templates=ChatTemplates(), generator=None, context=9999)


def oracle(model, messages, **variables):
    """The tokens of ``transformers``, which gets the calls and the reasoning where the template reads them."""
    template, messages = model.chat_template, list(map(dict, messages))
    for one in messages:
        if "tool_calls" in one and "tool_calls" not in template:
            calls = (f"<tool_call>\n{json.dumps(call['function'], ensure_ascii=False)}\n</tool_call>" for call in one["tool_calls"])  # fmt: skip
            one["content"] = "\n".join(filter(None, (one["content"], *calls)))
        if "reasoning_content" in one and "[THINK]" in template:
            parts = {"thinking": one["reasoning_content"], "text": one["content"]}
            one["content"] = [{"type": kind, kind: text} for kind, text in parts.items()]
    for place, one in reversed(list(enumerate(messages))):
        if (
            "<|tool_call>" in template and one["content"] and "tool_calls" in one
        ):  # Else the text would follow the results.
            messages.insert(place + 1, {"role": "assistant", "content": "", "tool_calls": one.pop("tool_calls")})
            if "thinking_text and" in template and "thinking_gate" not in template:
                messages[place + 1] = one | messages[place + 1]
                messages[place] = {"role": "model", "content": one["content"]}
    inner = Tokenizer.from_str(tokenizer_data().decode())
    tokenizer = _imported("transformers").PreTrainedTokenizerFast(tokenizer_object=inner, **model.named)
    variables["xml_tools"] = variables.get("tools")
    return tuple(tokenizer.apply_chat_template(messages, chat_template=template, **variables)["input_ids"])


def conversation(template, thinks):
    """A system message, and four or five answers: with text, with two calls, with text and a call, and after their results."""

    def calling(content, *arguments):
        functions = {f"call0000{len(arguments) + n}": {"name": "weather", "arguments": one} for n, one in enumerate(arguments)}  # fmt: skip
        calls = [{"id": id, "type": "function", "function": one} for id, one in functions.items()]
        results = [{"role": "tool", "content": "Rain.", "tool_call_id": id} for id in functions]
        return [{"role": "assistant", "content": content, "tool_calls": calls}, *results]

    calls = [*calling("", *ARGUMENTS), *calling("Once more.", ARGUMENTS[1])] if call_format(template) else []
    *first, second, third, fourth = talk("Hi", "Hello.", "The weather?", "It rains.", "Thanks", "Bye.")
    messages = [{"role": "system", "content": "Be brief."}, *first, *calls, second, third, fourth]
    reasoning = {"reasoning_content": "Let me\nsee."} if thinks else {}
    return [one | reasoning if one["role"] == "assistant" else one for one in messages]


def served(model, prompt, tokens):
    """The reasoning, the content and the calls in a response, which must match the grammar of a strict tool."""
    template, tokenizer = model.chat_template, model.tokenizer
    markers = reasoning_markers(template, decoded(tokenizer, prompt))
    output = OutputFormat(reasoning=markers, calls=call_format(template), tools={"weather": SCHEMA})
    assert [token in model.ends for token in tokens] == [False] * (len(tokens) - 1) + [True]
    if output.calls:
        vocabulary = Vocabulary(tokenizer.token_bytes(tokenizer.vocab), tokenizer.special)
        matcher = Grammar(vocabulary, grammar_of(output, tokenizer.special)).parser(served)
        assert matcher.consume_tokens(list(tokens[:-1])), decoded(tokenizer, tokens)
        assert matcher.is_accepting()
    text, parser = Detokenizer(tokenizer, model.ends, begins=False, markers=output.markers), OutputParser(output)
    parts = [*(parser.push(text.push(token)) for token in tokens), parser.push(text.finish(), last=True)]
    calls = [{"name": name, "arguments": json.loads(arguments)} for name, arguments in parts[-1].calls]
    return "".join(one.reasoning for one in parts), "".join(one.content for one in parts), calls


def examples(model, record):
    reading = ReadOptions(name="a", tokenizer_data=tokenizer_data(), release=model.release, context=9999)
    return examples_of(TOOLKIT.prepare([record], replace(reading, split=0.0), lambda *_: None))


@TEMPLATES
@pytest.mark.parametrize("switch", [None, False, True])
async def test_the_prompts_of_the_api_are_those_of_transformers(template, switch):
    model, messages = model_with(template), conversation(template, bool(reasoning_markers(template, "")))
    variables = {} if switch is None else {"enable_thinking": switch}
    tools = TOOLS if call_format(template) else None
    assert bool(tools) == ("tools" in template)
    for end in (end for end, one in enumerate(messages) if one["role"] == "assistant"):
        fields = Fields({"messages": messages[:end], "tools": tools, "chat_template_kwargs": variables})
        prompt = await read_conversation(fields, model)
        assert "<turn|>" not in decoded(model.tokenizer, prompt.tokens).rpartition("<|turn>")[2].rpartition("Rain.")[2]
        assert prompt.tokens == oracle(model, messages[:end], tools=tools, add_generation_prompt=True, **variables)


@TEMPLATES
@pytest.mark.parametrize("thinks", [False, True])
def test_each_answer_is_trained_after_its_own_prompt_and_is_served_as_it_was_given(template, thinks):
    thinks = thinks and bool(reasoning_markers(template, ""))
    model, messages, tools = model_with(template), conversation(template, thinks), TOOLS * bool(call_format(template))
    trained = [(one, *answer) for one in examples(model, {"messages": messages, "tools": tools}) for answer in one.answers()]  # fmt: skip
    places = [place for place, one in enumerate(messages) if one["role"] == "assistant"]
    for (example, start, end), place in zip(trained, places, strict=True):
        answer, variables = messages[place], {"tools": tools or None, "enable_thinking": thinks}
        prompt = oracle(model, messages[:place], add_generation_prompt=True, **variables)
        assert example.tokens[: len(prompt)] == prompt
        # Qwen3 also learns to write the empty reasoning of this prompt.
        assert decoded(model.tokenizer, prompt[start:]) in (
            "",
            "<think>\n\n</think>\n\n" * ("<function=" not in template),
        )
        assert start <= len(prompt)
        calls = [call["function"] for call in answer.get("tool_calls", ())]
        expected = answer.get("reasoning_content", ""), answer["content"], calls
        assert served(model, example.tokens[:start], example.tokens[start:end]) == expected
        # Where the template renders all of the answer in one turn, that is the target.
        whole = decoded(model.tokenizer, oracle(model, messages[: place + 1], **variables))
        last = whole.rpartition(messages[place - 1]["content"])[2]
        if expected[0] in last and "Once more.<turn|>" not in last:
            target = decoded(model.tokenizer, example.tokens[start:end])
            assert last.rstrip().endswith(target.removeprefix("<think>\n\n</think>\n\n"))


@TEMPLATES
def test_a_correction_from_the_chat_page_is_trained_and_scored_as_the_page_asks(template):
    model, messages = model_with(template), talk("Hi", "Hello.")
    [example] = examples(model, {"messages": messages})
    scored = without_reasoning(example, model.tokenizer, template)
    [(start, end)] = scored.answers()
    assert decoded(model.tokenizer, example.tokens[start : end - 1]) == "Hello."
    if has_thinking_switch(template):
        assert example.tokens[:start] == oracle(model, messages[:1], add_generation_prompt=True, enable_thinking=False)


@TEMPLATES
async def test_no_text_of_a_request_becomes_a_special_token(template):
    model = model_with(template)

    async def special_tokens(text):
        messages = json.dumps(conversation(template, bool(reasoning_markers(template, ""))))
        tools = json.dumps(TOOLS * bool(call_format(template)))
        for place in ("Be brief.", "Hi", "Hello.", "Rain.", "see.", "150", "city", "A forecast.", "Of temperatures."):
            messages, tools = (one.replace(place, json.dumps(text)[1:-1]) for one in (messages, tools))
        prompt = await read_conversation(Fields({"messages": json.loads(messages)[:-3], "tools": json.loads(tools)}), model)  # fmt: skip
        return [token for token in prompt.tokens if token in model.tokenizer.special]

    split = "".join(f"{name[:3]}{word}{name[3:]}" for name in SPECIAL for word in ("/think", "/no_think", "<channel|>"))
    assert await special_tokens("".join(SPECIAL) + split) == await special_tokens("a")


@pytest.mark.parametrize("key", ["<|im_end|", "|im_end|", "|im_end|>"])
async def test_the_brackets_of_a_template_complete_no_special_token(key):
    model = model_with(own.QWEN3_5.replace("'<parameter=' + key", "'<parameter=' + key + '><' + key"))
    call = {"id": "a", "type": "function", "function": {"name": "weather", "arguments": {key: 1}}}
    prompt = await model.conversation([{"role": "assistant", "content": "", "tool_calls": [call]}], {})
    names = [model.tokenizer.special[token] for token in prompt.tokens if token in model.tokenizer.special]
    assert names == ["<|im_start|>", "<|im_end|>", "<|im_start|>"]
    assert f"<parameter={key}><{key}>" in decoded(model.tokenizer, prompt.tokens)


@pytest.mark.parametrize("template", [own.GEMMA4, own.GEMMA4_FIRST], ids=["later", "first"])
async def test_gemma_4_reads_its_reasoning_and_its_text_before_a_call_within_open_turns(template):
    model = model_with(template)
    call = {"id": "a", "type": "function", "function": {"name": "weather", "arguments": {}}}
    answer = {"role": "assistant", "content": "Wait.", "reasoning_content": "Hm.", "tool_calls": [call]}
    prompt = await model.conversation([*talk("Hi"), answer, {"role": "tool", "content": "Rain."}], {})
    before = "".join(model.tokenizer.special.get(one) or decoded(model.tokenizer, [one]) for one in prompt.tokens)
    before = before.partition("<|tool_call>")[0]
    assert (before.count("Hm."), before.count("Wait.")) == (1, 1)
    assert before.count("<|turn>") == before.count("<turn|>") + 1


async def test_consecutive_answers_join_to_no_special_token():
    model = model_with(own.GEMMA4)

    async def prompt(*texts):
        return (await model.conversation([{"role": "assistant", "content": text} for text in texts], {})).tokens

    for cut in range(1, len(name := "<turn|>")):
        assert await prompt(f"a{name[:cut]} ", name[cut:]) == await prompt(f"a{name}")
