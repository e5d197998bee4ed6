"""Reasoning and tool calls: what templates write is parsed and matches the grammar, and what the grammar allows is parsed and valid."""

import json
import random
import re
from dataclasses import replace
from functools import cache, lru_cache
from itertools import accumulate, islice

import numpy as np
import pytest

from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.inference.chat.output import OutputFormat, OutputParser, Parsed, ToolCall, reasoning_markers
from dcnr.compute.inference.chat.tools import CALL_FORMATS, PLAIN_CALL, template_call, with_template_ids
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary, constraints_feature
from dcnr.protocol.messages import Ask, Constraint, Sampling
from tests import small_qwen3
from tests.family_templates import GEMMA4, GEMMA4_MARKERS, QWEN3_5
from tests.schemas import validate
from tests.tool_templates import HERMES, TEMPLATES, WEATHER, call_format

THINK = ("<think>", "</think>")
CHANNEL = ("<|channel>thought", "<channel|>")
MARKERS = [*THINK, "<tool_call>", "</tool_call>", "[TOOL_CALLS]", "[ARGS]", *GEMMA4_MARKERS]
TOKENS = [*(bytes([byte]) for byte in range(256)), *map(str.encode, MARKERS), b"\n</parameter>\n", b"<|end|>"]
END = len(TOKENS) - 1
SCHEMAS = {"weather": WEATHER, "clock": {"type": "object", "additionalProperties": False}}
CONTENT = {"type": "object", "properties": {"a": {"enum": ["<tool_call>", "</think>"]}}, "additionalProperties": False}
OSLO = '{"city": "Oslo", "days": 2}'
CALLS = OutputFormat(reasoning=THINK, calls=call_format(HERMES), tools=SCHEMAS)
CALL = f'<tool_call>\n{{"name": "weather", "arguments": {OSLO}}}\n</tool_call>'


def parsed(output, pieces):
    parser = OutputParser(output)
    parts = [*map(parser.push, pieces), parser.push("", last=True)]
    return Parsed("".join(p.reasoning for p in parts), "".join(p.content for p in parts), parts[-1].calls)


@cache
def vocabulary_of(special):
    """The special tokens and the vocabulary. ``special``: whether the markers are such tokens."""
    tokens = {END: "<|end|>"} | (dict(enumerate(MARKERS, 256)) if special else {})
    return tokens, Vocabulary(TOKENS, tokens)


def matchers_of(output, special, given=()):
    """Yields new matchers, which share their compiled grammar as in a replica."""
    special, vocabulary = vocabulary_of(special)
    constraint = Constraint(grammar=grammar_of(output, special), feature=constraints_feature())
    ask = Ask(
        serving="", token="", prompt=tuple(given), given=len(given), max_tokens=0, sampling=Sampling(), stop=(END,)
    )
    grammar = Grammar(vocabulary, constraint.grammar)
    while True:
        yield GrammarMatcher(grammar, replace(ask, constraint=constraint))


def matcher_of(output, special, given=()):
    return next(matchers_of(output, special, given))


@lru_cache(maxsize=1000)
def allowed(mask):
    return np.flatnonzero(np.unpackbits(np.frombuffer(mask, np.uint8), bitorder="little")).tolist()


def encoded(text):
    parts = re.split(f"({'|'.join(map(re.escape, MARKERS))})", text)
    return [token for part in parts for token in ([256 + MARKERS.index(part)] if part in MARKERS else part.encode())]


def test_each_template_has_its_own_format():
    assert {call_format(template) for template in (*TEMPLATES.values(), QWEN3_5, GEMMA4)} == set(CALL_FORMATS)
    assert call_format(small_qwen3.TEMPLATE) is None
    assert call_format(HERMES.replace('{"name": "', "<function=")) is None
    assert call_format(TEMPLATES["hermes 3"]) == call_format(HERMES)
    assert call_format(TEMPLATES["llama"].replace("{{ '{", "<function_call>{{ '{")) is None
    assert call_format("{# [ARGS] [TOOL_CALLS] #}" + HERMES) == call_format(HERMES)


def test_a_template_that_renders_no_calls_has_the_format_that_it_describes():
    described = """{% if tools %}Write <tool_call>\n{"name": <name>, "arguments": <object>}\n</tool_call>{% endif %}"""
    assert call_format(described + small_qwen3.TEMPLATE) == call_format(HERMES)


@pytest.mark.parametrize("special", [False, True])
@pytest.mark.parametrize("family", TEMPLATES)
def test_the_calls_that_a_template_writes_are_parsed_and_match_the_grammar(family, special):
    template = TEMPLATES[family]
    calls = [template_call("call_1", "weather", json.loads(OSLO)), template_call("call_2", "clock", {})]
    messages = with_template_ids([{"role": "assistant", "content": "", "tool_calls": calls}], call_format(template))
    text = render(template, {"messages": messages}, 999)["text"].split("assistant\n")[1].split("<|im_end|>")[0]
    expected = (ToolCall("weather", OSLO), ToolCall("clock", "{}"))[: 1 if family == "llama" else 2]
    for required in (False, True):
        output = OutputFormat(reasoning=THINK, calls=call_format(template), tools=SCHEMAS, call_required=required)
        assert parsed(output, text) == Parsed(calls=expected)
        assert parsed(replace(output, parallel_calls=False), text).calls == expected[:1]
        assert END in allowed(matcher_of(output, special, encoded(text)).next_mask(0))


def formats():
    """Each call format with each kind of reasoning. Unusual combinations are long trials, and so are markers of ordinary tokens,
    except with the first usual kind."""
    kinds = {"plain": None, "may think": THINK, "thinks": ("", THINK[1]), "channel": CHANNEL}
    for calls in (*CALL_FORMATS, PLAIN_CALL):
        usual = {"json": ("plain", "may think", "thinks"), "tags": ("thinks",), "gemma": ("channel",)}[calls.notation]
        for kind, reasoning in kinds.items():
            for special in (False, True):
                mark = pytest.mark.trial(long=kind not in (usual if special else usual[:1]))
                yield pytest.param(calls, reasoning, special, id=f"{calls.name}-{kind}-{special}", marks=mark)


@pytest.mark.parametrize(("calls", "reasoning", "special"), list(formats()))
def test_whatever_a_grammar_allows_is_parsed_and_valid(calls, reasoning, special):
    draw = random.Random(0)
    weights = {**dict.fromkeys(b' \n{["', 20), **dict.fromkeys(range(256, END), 20), END: 10}
    cumulated = cache(lambda mask: list(accumulate(weights.get(token, 0.2) for token in allowed(mask))))
    base = OutputFormat(reasoning=reasoning, calls=calls, tools=SCHEMAS)
    for output in (replace(base, call_required=True), replace(base, schema=CONTENT, parallel_calls=False), base):
        seen = set()
        for matcher in islice(matchers_of(output, special), 25):
            tokens = [0]
            while tokens[-1] != END:
                mask = matcher.next_mask(tokens[-1])
                tokens += draw.choices(allowed(mask), cum_weights=cumulated(mask))
            kept = (
                token
                for token in tokens[1:-1]
                if token not in vocabulary_of(special)[0] or TOKENS[token].decode() in output.markers
            )
            text = b"".join(TOKENS[token] for token in kept).decode()
            found = parsed(output, text)
            assert found == parsed(output, [text])
            for call in found.calls:
                validate(call.arguments, SCHEMAS[call.name])
            if output.call_required:
                assert (bool(found.calls), found.content) == (True, ""), text
            elif output.schema and not found.calls:
                validate(found.content, CONTENT)
            elif calls.begin:
                assert calls.begin not in found.content, text
            assert output.parallel_calls or len(found.calls) <= 1
            seen.add(bool(found.calls))
        assert output.call_required or False in seen


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (" plain <think> text\n", Parsed(content=" plain <think> text\n")),
        ("\n<think>\nHm, <tool_call>?\n</think>\n\nNo.", Parsed("Hm, <tool_call>?", "No.")),
        ("<think>\nCut </thi", Parsed("Cut </thi")),
        ("<thin", Parsed(content="<thin")),
        (f"Let me see.\n{CALL}", Parsed(content="Let me see.", calls=(ToolCall("weather", OSLO),))),
        ('<tool_call>{"name": "clock"}</tool_call>', Parsed(calls=(ToolCall("clock", "{}"),))),
        (f"So:\n{CALL.replace('weather', 'rm')}", Parsed(content=f"So:\n{CALL.replace('weather', 'rm')}")),
        (f"{CALL}\nDone.", Parsed(content="Done.", calls=(ToolCall("weather", OSLO),))),
        (
            '<tool_call>{"arguments" : {"n": 1e999} , "name":"clock"}',
            Parsed(calls=(ToolCall("clock", '{"n": 1e999}'),)),
        ),
        *(
            (text, Parsed(content=text))
            for text in (CALL[:-20], CALL.replace("2", "NaN"), "<tool_call>{}", "<tool_call>" + '{"a":' * 2000)
        ),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "",
)
def test_text_is_split_equally_however_it_arrives(text, expected):
    assert parsed(CALLS, text) == parsed(CALLS, [text]) == expected


def test_json_that_names_no_tool_is_content():
    text = '{"name": "Ada", "parameters": {}}'
    assert parsed(replace(CALLS, calls=call_format(TEMPLATES["llama"])), text) == Parsed(content=text)


def test_the_end_of_the_prompt_says_whether_the_model_thinks():
    ends = ("assistant\n", "<think>\n", "<think>\n\n</think>\n\n")
    assert [reasoning_markers(HERMES, end) for end in ends] == [THINK, ("", THINK[1]), None]
    assert reasoning_markers(TEMPLATES["llama"], ends[0]) is None
