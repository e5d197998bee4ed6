"""Grammars and logit bias in the engine: valid answers, equal tokens after a failover, and audits."""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from itertools import count, product
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.community.trust.responses import ResponseReceipt, first_wrong
from dcnr.compute.inference.constraints import matcher
from dcnr.compute.inference.constraints.cache import GrammarCache
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary, constraints_feature
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.compute.inference.validation import check
from dcnr.errors import UsageError
from dcnr.model.analysis import analyse
from dcnr.model.requests import CONSTRAINTS
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt
from dcnr.protocol.messages import Ask, Constraint, Sampling
from tests.compute.inference.test_grammar_sandbox import LIST, grammar_for
from tests.compute.inference.texts import weights_of
from tests.schemas import validate, varied

WORDS = [b'{"', b'":', b'",', b'"}', b"true", b" null", b"],", b"12", "ö".encode(), b'\\"', b"a" * 2000]
TOKENS = [*(bytes([byte]) for byte in range(256)), *WORDS, b"<|end|>"]
END = len(TOKENS) - 1
VOCABULARY = Vocabulary(TOKENS, [END])
DEFINITION = gpt(layers=1, dim=32, heads=2, vocab=len(TOKENS), context=400).definition()
DECODER = Decoder(rewritten(analyse(DEFINITION), SERVING), weights_of(DEFINITION), slots=16)
CLOSING = tuple((token, 3.0) for token in (*b'"]},', END))
"""With this bias, a random model finishes most answers."""


def asking(schema, seed=0, logit_bias=CLOSING, **sampling):
    grammar = schema if isinstance(schema, str) else schema and grammar_for(schema)
    constraint = Constraint(
        grammar=grammar or "", logit_bias=logit_bias, tokenizer="0" * 64, feature=constraints_feature()
    )
    sampling = Sampling(seed=seed, **sampling)
    return Ask(
        serving="", token="", prompt=(1, 2), max_tokens=380, sampling=sampling, stop=(END,), constraint=constraint
    )


def matcher_of(ask, resample=0):
    return GrammarMatcher(Grammar(VOCABULARY, ask.constraint.grammar), ask, resample)


def accepts(schema, text):
    tokens = tuple(text.encode())
    with suppress(UsageError):
        return bool(
            matcher_of(replace(asking(schema), prompt=tokens, given=len(tokens))).next_mask(0)[END >> 3] >> (END & 7)
            & 1
        )
    return False


def run(asks, resample=0, kv_tokens=16 * 448):
    """Each request's tokens, and the engine's failures."""
    for slot in range(16):
        DECODER.kv_cache.free(slot)
    engine = Engine(slots=range(16), kv_tokens=kv_tokens, context=400, limits=LIMITS)
    runner = ModelRunner(decoder=DECODER, kv_tokens=kv_tokens, vocabulary=len(TOKENS), prompt_vocabulary=len(TOKENS))
    for number, ask in enumerate(asks):
        check(ask, 400, len(TOKENS), LIMITS)
        engine.add_request(number, ask, resample, matcher_of(ask, resample) if ask.constraint.grammar else None)
    found = [[] for _ in asks]
    while engine.ready:
        for number, part in engine.step(runner)[1]:
            found[number] += part.tokens
    return found, engine.failures


def text_of(tokens):
    return b"".join(TOKENS[token] for token in tokens[:-1]).decode()


@pytest.mark.trial
def test_every_finished_answer_to_200_schemas_validates():
    schemas = varied(200)
    settings = [{}, {"top_k": 20, "top_p": 0.9}, {"temperature": 2.0, "min_p": 0.01}, {"frequency_penalty": 0.1}]
    answers, failures = run([asking(schema, seed, **settings[seed % 4]) for seed, schema in enumerate(schemas)])
    finished = [(tokens, schema) for tokens, schema in zip(answers, schemas, strict=True) if tokens[-1] == END]
    assert not failures
    assert len(finished) >= 180
    for tokens, schema in finished:
        validate(text_of(tokens), schema)


A, B = ({"type": "object", "properties": {name: {"type": "null"}}, "required": [name]} for name in "ab")


@pytest.mark.parametrize(
    ("schema", "takes_more"),
    [
        (A, False),
        (A | {"uniqueItems": False, "format": "path"}, False),
        ({"type": "object", "properties": {}}, True),
        ({"anyOf": [A, {"type": "null"}]}, False),
        (A | {"additionalProperties": True}, True),
        (A | {"required": ["a", "b"]}, True),
        ({"allOf": [A, B]}, True),
        (A | {"$ref": "#/$defs/b", "$defs": {"b": B}}, True),
    ],
)
def test_an_object_gets_only_its_listed_properties_unless_the_schema_needs_more(schema, takes_more):
    assert accepts(schema, '{"a": null, "b": null}') == takes_more


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        (A | {"additionalProperties": {"type": "string"}}, '{"a":null,"b":"x"}', r'{"a":null,"\u0061":"x"}'),
        ({"patternProperties": {"^.*$": {"type": "integer"}}}, '{"é":1}', r'{"\u00e9":"x"}'),
        ({"type": "integer", "maximum": 2**60 + 129}, "12", str(2**60 + 200)),
        ({"pattern": '^[^"]*$'}, r'"a\\"', r'"a\""'),
        ({"pattern": r"^\[[^-\\]$"}, r'"[\""', r'"[\\"'),
        ({"enum": ["a\tb"]}, r'"a\tb"', '"a\tb"'),
    ],
)
def test_other_spellings_do_not_escape_a_schema(schema, valid, invalid):
    assert (accepts(schema, valid), accepts(schema, invalid)) == (True, False)


@pytest.mark.parametrize(
    ("schema", "valid", "invalid"),
    [
        ({"type": "string", "nullable": True}, ["a", None], [1]),
        ({"type": "string", "enum": ["a"], "nullable": True}, ["a", None], ["b"]),
        ({"allOf": [{"$ref": "#/$defs/a"}], "nullable": True, "$defs": {"a": A}}, [{"a": None}, None], [{}]),
        ({"anyOf": [A, B], "nullable": True}, [{"b": None}, None], [{}]),
        ({"properties": {"nullable": {"type": "boolean"}}}, [{"nullable": True}], [{"nullable": None}]),
        ({"type": "integer", "minimum": -(2**63), "maximum": 2**63 - 1}, [2**62 + 1, -(2**62)], [2**63, -(2**63) - 1]),
        ({"type": "integer", "exclusiveMaximum": 2**60}, [2**60 - 500], [2**60]),
        ({"type": "string", "pattern": "b"}, ["abc"], ["ac"]),
        ({"type": "string", "pattern": r"^[a-c&&x~~+--]+[\--/]\[~$"}, ["a&x~+,-.[~"], ["d.[~"]),
        (A | {"anyOf": [B, {"required": ["c"]}]}, [{"a": None, "b": None}, {"a": None, "c": 1}], [{"a": None}]),
    ],
)
def test_values_that_a_schema_plainly_means_are_possible(schema, valid, invalid):
    assert [value for value in (*valid, *invalid) if accepts(schema, json.dumps(value))] == valid


def test_the_installed_llguidance_is_the_one_that_clients_ask_for():
    assert constraints_feature() == CONSTRAINTS


@pytest.mark.trial
def test_an_answer_is_the_same_when_it_is_continued_or_preempted():
    asks = [asking(LIST, seed) for seed in range(6)]
    expected = run(asks)[0]
    assert run(asks, kv_tokens=7 * 64)[0] == expected
    for given in (1, 30, len(expected[0]) - 1):
        continued = replace(asks[0], prompt=(*asks[0].prompt, *expected[0][:given]), given=given)
        assert run([continued])[0] == [expected[0][given:]]
    assert "cannot be constrained" in run([replace(asks[0], prompt=(1, 2, ord("x")), given=1)])[1][0]


@pytest.mark.parametrize("schema", [LIST, None], ids=["grammar", "logit bias"])
def test_an_audit_recomputes_the_constraint(schema):
    ask = replace(asking(schema, logit_bias=CLOSING[:2]), max_tokens=60)
    (tokens,), _ = run([ask])
    ask = replace(ask, prompt=(*ask.prompt, *tokens[:7]), given=7)
    honest = ResponseReceipt.from_bytes(ResponseReceipt.of(ask, "peer", "class", 0, tokens[7:]).to_bytes())

    def audited(receipt):
        (again,), failures = run([receipt.question], resample=len(receipt.tokens))
        assert not failures
        return first_wrong(receipt, replace(receipt, tokens=tuple(again)))

    assert audited(honest) == -1
    assert audited(replace(honest, constraint=Constraint())) >= 0
    for forbidden in (0, END):
        assert audited(replace(honest, tokens=(*honest.tokens[:20], forbidden, *honest.tokens[21:]))) == 20


def test_logit_bias_bans_and_forces_tokens():
    free, forced = (replace(asking(None, logit_bias=bias, temperature=0), max_tokens=9) for bias in ((), ((7, 100.0),)))
    (usual, sevens), _ = run([free, forced])
    assert sevens == [7] * 9 != usual
    assert usual[0] not in run([asking(None, logit_bias=((usual[0], -100.0),), temperature=0)])[0][0]
    for bias in (((999, 1.0),), ((1, float("nan")),), ((1, 1.0), (1, 2.0))):
        with pytest.raises(UsageError, match="logit_bias"):
            run([asking(None, logit_bias=bias)])


def test_a_grammar_that_cannot_be_continued_only_ends_its_own_request():
    (alone,), _ = run([asking(LIST)])
    # Its second character would be the stop token.
    (stuck, beside), failures = run([replace(asking('start: "xy"'), stop=(ord("y"),)), asking(LIST)])
    assert (stuck, beside) == ([ord("x")], alone)
    assert list(failures) == [0]
    ask = asking(LIST)
    with pytest.raises(UsageError, match=r"needs 'llguidance-0\.1'"):
        run([replace(ask, constraint=replace(ask.constraint, feature="llguidance-0.1"))])


def test_a_grammar_with_costly_masks_is_ended(monkeypatch):
    monkeypatch.setattr(matcher, "time", SimpleNamespace(thread_time=count(step=0.105).__next__))
    (tokens,), failures = run([asking(LIST)])
    assert (len(tokens), failures) == (10, {0: "the grammar is too complex: it takes more than 10 ms per token"})


def test_the_grammar_that_fills_the_memory_is_ended_and_no_other():
    long = asking({"type": "string", "minLength": 100_000, "maxLength": 200_000})
    usual = asking({"type": "string"})
    return_freed_memory()
    with ThreadPoolExecutor(1) as compiler:
        cache = GrammarCache(compiler, 4 << 20)

        def compiled(ask):
            return cache.get(ask.constraint.grammar, lambda: Grammar(VOCABULARY, ask.constraint.grammar)).result()

        def write(completion, characters):
            for token in b'"' * 2 + b"a" * characters:
                completion.next_mask(token)
                cache.limit_memory()

        small, large = compiled(usual), compiled(long)
        assert compiled(long) is large
        with pytest.raises(UsageError, match="needs more memory"):
            write(GrammarMatcher(large, long), 50_000)
        write(GrammarMatcher(small, usual), 100)
        write(GrammarMatcher(compiled(long), long), 10)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the page faults of a thread")
def test_a_grammar_is_not_charged_for_what_other_threads_allocate_while_it_compiles(monkeypatch):
    kept, real = [], matcher.LLMatcher

    def beside_another_thread(*arguments, **options):
        with ThreadPoolExecutor(1) as other:
            kept.append(other.submit(lambda: b"x" * (64 << 20)).result())
        return real(*arguments, **options)

    monkeypatch.setattr(matcher, "LLMatcher", beside_another_thread)
    monkeypatch.setattr(matcher, "_GROWTH_BYTES_PER_S", 1e15)
    assert Grammar(VOCABULARY, asking(LIST).constraint.grammar).resident_bytes < 8 << 20


def test_the_masks_of_drafts_are_charged_and_stop_long_before_the_grammar_s_limits(monkeypatch):
    for cpu_s, grown_bytes in ((0.001, 1 << 20), (0.05, 0)):
        ask = asking("start: /a+/")
        grammar = Grammar(VOCABULARY, ask.constraint.grammar)
        completion = GrammarMatcher(grammar, ask)
        monkeypatch.setattr(grammar, "usage", zip(count(step=cpu_s), count(step=grown_bytes), strict=True).__next__)
        mask = completion.next_mask(0)
        drafted = [len(completion.draft_masks(b"a")) for _ in range(30)]
        assert 0 < sum(drafted) < 6
        assert grammar.resident_bytes - grammar.compiled_bytes == (2 + sum(drafted)) * grown_bytes
        assert completion.next_mask(ord("a")) not in (b"", mask)


def test_a_rejected_draft_that_breaks_the_lexer_ends_no_completion(monkeypatch):
    monkeypatch.setattr(matcher, "time", SimpleNamespace(thread_time=lambda: 0.0))
    vocabulary = Vocabulary([*TOKENS, *map(bytes, product(b"ab", repeat=9))], [END])
    ask = asking('start: "-" ("x" "x" "z" | "y" "y" /([ab]*a[ab]{1,300}){1,300}b[ab]{200}c/)')
    grammar, tokens = Grammar(vocabulary, ask.constraint.grammar), [*ask.prompt, *b"-xx"]
    completions = [GrammarMatcher(grammar, ask) for _ in range(2)]
    for completion in completions:
        completion.mask_at(tokens, 3)
    assert 0 < len(completions[0].draft_masks([*b"yy", 300, 400, 500])) < 5
    for completion in completions:
        assert int.from_bytes(completion.mask_at(tokens, 5), "little") == 1 << ord("z")
    assert not grammar.allows_drafts
