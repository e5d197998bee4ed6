"""The examples of the gate's question that a frozen dataset derives from examples with excerpts."""

from dataclasses import replace

import pytest

from dcnr.client.gate_examples import gate_examples
from dcnr.documents.content.excerpts import GAP, Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.prompt import GATE_QUESTION, SIMPLE_GATE_QUESTION, Setting, with_excerpts, with_setting
from dcnr.documents.language.sentences import sentences
from dcnr.people.examples import GATE_PAIRS_MOST, ExcerptReference, RatedExample
from tests.chats import talk
from tests.client.test_community_data import FEE, POOL, SETTING, frozen, network

FACT = "A locker costs 28 euros."
HALL = Passage(title="Hall", text=f"Dogs wait outside. {FACT} Showers are in the basement.")
COPY = Passage(title="Prices", text=f"{FACT} Chalk is free.")
PASSAGES = {passage.id: passage for passage in (HALL, COPY, POOL, FEE)}


def correction(answer, *passages, question="What does a locker cost?"):
    return RatedExample(
        prompt=tuple(talk(question)),
        chosen=answer,
        passages=tuple(passage.id for passage in passages),
        excerpts=tuple(ExcerptReference(spans=tuple(sentences(passage.text))) for passage in passages),
        setting=SETTING,
    )


def contents(messages):
    return [message["content"] for message in messages]


def test_yes_has_the_prompt_of_the_gate_and_no_lacks_only_the_evidence():
    example = correction(f"Hello! {FACT} [1]", HALL, COPY)
    yes, no = map(contents, gate_examples({"one": example}, PASSAGES).values())
    excerpts = [Excerpt(passage, tuple(sentences(passage.text))) for passage in (HALL, COPY)]
    served = with_excerpts(with_setting(example.prompt, Setting(**SETTING)), excerpts, SETTING["today"], GATE_QUESTION)
    assert yes == [*contents(served), "Yes"]
    assert no == [yes[0], yes[1].replace(f"{FACT} ", ""), "No"]
    assert GAP not in no[1]


@pytest.mark.parametrize(
    "example",
    [
        correction("A locker costs 30 euros.", HALL),
        correction("The documents do not say what a locker costs.", HALL),
        correction(f"The documents do not say what a key costs. {FACT}", HALL),
        correction(f"A key costs 90 euros. {FACT}", HALL),
        correction(FACT, HALL, question="Write a notice about lockers"),
        correction(FACT, Passage(title="Gone", text=HALL.text)),
        correction(FACT),
        replace(correction(FACT, HALL), excerpts=(), setting=None),
    ],
    ids=[
        "contradicts",
        "declines",
        "declines a part",
        "adds a number",
        "no question",
        "removed passage",
        "written",
        "whole passages",
    ],
)
def test_only_a_question_whose_excerpts_support_the_answer_is_put_to_the_gate(example):
    derived = gate_examples({"other": correction(FACT, COPY), "tested": example}, PASSAGES)
    assert [name.partition(",")[0] for name in derived] == ["other", "other"]


def test_no_lacks_an_excerpt_that_answers_with_an_older_value():
    minutes = Passage(title="Minutes", text="The meeting decided that a locker costs 24 euros.")
    _, no = gate_examples({"one": correction(FACT, HALL, minutes)}, PASSAGES | {minutes.id: minutes}).values()
    assert ("Dogs" in no[-2]["content"], "euros" in no[-2]["content"]) == (True, False)


def test_a_dataset_without_them_has_a_warning():
    _, told = frozen(network([correction(FACT)]), SETTING)
    assert "the adapter may lose the gate" in told[-1]


def test_the_newest_examples_are_used_with_both_questions_of_the_gate():
    derived = gate_examples({str(number): correction(FACT, HALL) for number in range(GATE_PAIRS_MOST + 1)}, PASSAGES)
    assert {name.partition(",")[0] for name in derived} == {str(number + 1) for number in range(GATE_PAIRS_MOST)}
    endings = {messages[-2]["content"].rpartition("\n")[2] for messages in derived.values()}
    assert endings == {GATE_QUESTION, SIMPLE_GATE_QUESTION}


def test_earlier_answers_are_only_context():
    example = replace(correction(FACT, HALL), prompt=tuple(talk("Hi", "Hello", "What does a locker cost?")))
    for messages in gate_examples({"one": example}, PASSAGES).values():
        assert [turn.get("masked", False) for turn in messages if turn["role"] == "assistant"] == [True, False]


@pytest.mark.parametrize("split", ["train", "validation"])
def test_a_dataset_has_them_for_its_training_examples_with_other_excerpts_if_none_is_left(split):
    examples = [correction(passage.text, passage, question=f"{passage.text[3:8]}?") for passage in (POOL, FEE)]
    splits = frozen(network(examples, split))[0].splits
    assert not any("gate" in name for name in splits.validation)
    assert len(splits.train) == (6 if split == "train" else 0)
    if splits.train:
        question = splits.train["submission 1, gate's No"][-2]["content"]
        assert (POOL.text in question, FEE.text in question) == (False, True)
