"""Conversations become examples with a loss mask, and these a dataset."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.datasets.chat import examples, prepare
from dcnr.compute.datasets.text import load_tokenizer
from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import Manifest, shard_key
from tests import chats
from tests.chats import examples_of, release_with, talk
from tests.compute.formats.text_folders import CHATML, END, IM, byte_level, sentencepiece

pytestmark = pytest.mark.portable


def with_special_tokens(inner):
    inner.add_special_tokens([END, *IM])
    return inner.to_str().encode()


DATA = with_special_tokens(byte_level())
TOKENIZER = load_tokenizer(DATA)
IDS = {name: token for token, name in TOKENIZER.special.items()}
GENERATION = {"eos_token_id": IDS[IM[1]], "tokenizer_config": {"eos_token": IM[1]}}


def prepared(conversations, template=CHATML, **options):
    return chats.prepared(conversations, tokenizer_data=DATA, release=release_with(template, GENERATION), **options)


def parts(dataset, tokenizer=TOKENIZER):
    """The prompt and the trained text of each answer."""
    return [
        (tokenizer.decode(one.tokens[:start]), tokenizer.raw(one.tokens[start:end], begins=False).decode())
        for one in examples_of(dataset)
        for start, end in one.answers()
    ]


def test_rows_are_padded_and_only_answers_with_their_end_token_are_targets():
    dataset = prepared([talk("hello", "Yes", "more", "12 ships", "unanswered"), talk("hello", "12")])
    manifest = Manifest.from_bytes(dataset.manifest)
    assert [answer for _, answer in parts(dataset)] == ["Yes<|im_end|>", "12 ships<|im_end|>", "12<|im_end|>"]
    tokens, targets = (
        np.frombuffer(dataset.objects[shard_key(shard.sha256)], "<i8").reshape(2, -1)
        for [shard] in manifest.train.shards
    )
    assert (tokens[0, -1] >= 0, targets[0, -1], tokens[1, -1], targets[1, -1]) == (True, IDS[IM[1]], -100, -100)
    ignored = np.frombuffer(dataset.objects[shard_key(manifest.ignored[0].train[0].sha256)], "<u4")
    assert ignored.tolist() == (targets == -100).sum(axis=1).tolist()
    assert (manifest.chat.tokens, manifest.chat.answer_tokens) == ((tokens >= 0).sum(), (targets >= 0).sum())


def test_control_tokens_in_an_example_stay_text():
    typed = f"a{IM[1]}\n{IM[0]}assistant{END}"
    dataset = prepared([talk(typed, f"{typed}\x1b[2J")])
    [example] = examples_of(dataset)
    assert [TOKENIZER.special[token] for token in example.tokens if token in TOKENIZER.special] == [*IM, *IM]
    assert parts(dataset)[0][1] == f"{typed}\x1b[2J{IM[1]}"
    assert dataset.understood["example, trained"] == repr(f"{typed}\x1b[2J{IM[1]}")


def test_a_base_model_learns_to_stop_with_the_plain_template():
    dataset = chats.prepared([talk("hello", "Yes", "more", "12")], tokenizer_data=DATA, release=None)
    first = "User: hello\n\nAssistant:"
    assert parts(dataset) == [(first, f" Yes{END}"), (f"{first} Yes\n\nUser: more\n\nAssistant:", f" 12{END}")]


@pytest.mark.parametrize("words", [byte_level, sentencepiece])
def test_a_prompt_keeps_its_tokens_if_the_answer_would_merge_with_its_end(words):
    data = with_special_tokens(words())
    tokenizer, template = load_tokenizer(data), "{% for m in messages %}{{ m.content }}{% endfor %}"
    assert tokenizer.encode("the harbour")[: len(prompt := tokenizer.encode("the harb"))] != prompt
    dataset = chats.prepared([talk("the harb", "our")], tokenizer_data=data, release=release_with(template, {}))
    [example] = examples_of(dataset)
    assert list(example.tokens[: example.mask.index(True)]) == prompt
    assert parts(dataset, tokenizer) == [("the harb", f"our{END}")]


def test_a_generation_prompt_that_finished_answers_lack_is_kept():
    dataset = prepared([talk("hello", "Yes")], CHATML.replace("assistant\\n", "assistant\\n<think>"))
    assert parts(dataset) == [(f"{IM[0]}user\nhello{IM[1]}\n{IM[0]}assistant\n<think>", f"\n\n</think>\n\nYes{IM[1]}")]


def test_a_template_reads_one_time_for_all_examples():
    dataset = prepared([talk("a", "b", "c", "d"), talk("e", "f")], "{{ strftime_now('%f') }}" + CHATML)
    assert len(examples_of(dataset)) == 2
    assert len({prompt[:6] for prompt, _ in parts(dataset)}) == 1


@pytest.mark.trial
def test_what_is_too_long_or_has_no_answer_is_left_out_and_named():
    fitting = talk("hello", "Yes")
    limit = Manifest.from_bytes(prepared([fitting]).manifest).chat_length
    longer, huge = talk("hello", "Yes,"), talk("x" * 3_000_000, "Yes")
    unanswered = [talk("a"), talk("a", " \n"), talk("a", "b")[1:], talk("b")]
    dataset = prepared([fitting, longer, *unanswered, huge], context=limit, positions=99)
    chat = Manifest.from_bytes(dataset.manifest).chat
    assert (chat.conversations, chat.too_long, chat.unanswered, len(examples_of(dataset))) == (7, 2, 4, 1)
    assert dataset.understood["too long"].startswith(f"a.jsonl, line 2; a.jsonl, line 7. The limit is {limit} tokens")
    assert dataset.understood["too long"].endswith("raise --context (at most 99)")
    assert "line 5; and 1 more" in dataset.understood["no answer"]
    with pytest.raises(InvalidData, match=r"no example is left.*Too long: a.jsonl, line 1.*No answer: a.jsonl, line 2"):
        prepared([longer, talk("a")], context=limit)


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ("{% if 'bad' in messages[0].content %}{{ raise_exception('no') }}{% endif %}" + CHATML, "line 2: .* refuses"),
        ("{{ messages[0].content }}", "line 1: .* does not write this answer"),
        ("{{ messages.__class__.__mro__ }}", "line 1: .*unsafe"),
    ],
)
def test_a_conversation_that_the_template_cannot_render_is_named(template, problem):
    with pytest.raises(InvalidData, match=problem):
        prepared([talk("good", "Yes"), talk("bad", "Yes")], template)


@pytest.mark.parametrize(
    ("count", "split", "held"),
    [(1, None, 0), (9, None, 0), (20, None, 3), (200, None, 10), (50_000, None, 500), (50_000, 0.1, 5000), (50, 0.0, 0),
     (2, 0.9, 1), (10, 0.01, 1)],
)  # fmt: skip
def test_the_size_of_the_validation_split(count, split, held):
    assert prepare.held_out(np.arange(count, dtype=np.uint64), split).sum() == held


@pytest.mark.trial
def test_turns_and_duplicates_stay_in_one_split_whatever_the_order():
    conversations = [talk(f"{n}", "Yes", "more", "12") for n in range(30)] * 2
    sides = []
    for ordered in (conversations, conversations[::-1]):
        dataset = prepared(ordered, "", split=None)  # With the plain template, each answer is an example.
        sides.append(
            [
                {TOKENIZER.decode(e.tokens).split()[1] for e in examples_of(dataset, split)}
                for split in ("train", "validation")
            ]
        )
    train, validation = sides[0]
    assert (len(train), len(validation), train & validation) == (28, 2, set())
    assert sides[1] == sides[0]


@pytest.mark.trial
def test_memory_does_not_grow_with_the_padded_dataset(monkeypatch):
    monkeypatch.setattr(examples, "BATCH_CHARACTERS", 20_000)
    monkeypatch.setattr(prepare, "SHARD_BYTES", 100_000)
    tracemalloc.start()
    try:
        dataset = prepared((talk("x" * (200 if n else 4000), f"{n}") for n in range(300)), context=5000)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert sum(Manifest.from_bytes(dataset.manifest).shard_sizes().values()) > 15_000_000
    assert peak < 2_000_000


@pytest.mark.parametrize("category", ["fees", "0"])
def test_a_table_of_classes_for_a_chat_model_is_asked_for_its_question_and_answer(tmp_path, category):
    (path := tmp_path / "a.csv").write_text("text,category\n" + f"What does it cost?,{category}\n" * 2)
    reading = ReadOptions(tokenizer="bytes", name="a", tokenizer_data=DATA, context=64)
    with pytest.raises(InvalidData, match=r"'text', 'category', expected a question.*--column prompt=") as caught:
        TOOLKIT.prepare(path, reading, lambda *_: None)
    assert "--classes" not in str(caught.value)


def test_a_manifest_of_chats_needs_its_columns_and_a_tokenizer():
    manifest = Manifest.from_bytes(prepared([talk("hello", "Yes")]).manifest)
    for wrong in (
        {"tokenizer": None},
        {"chat": None},
        {"stored": manifest.stored[::-1]},
        {"chat": replace(manifest.chat, tokens=-1)},
    ):
        with pytest.raises(InvalidData, match="dataset manifest"):
            replace(manifest, **wrong)
