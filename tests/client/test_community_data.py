"""Freezing the approved examples: their passages, and what is left out when a document is gone."""

from dataclasses import replace

import pytest

from dcnr.client import community_data
from dcnr.client.train_options import TrainOptions
from dcnr.community.people.examples import ExcerptReference, RatedExample
from dcnr.documents.content.passages import DocumentText, Passage, with_passages
from dcnr.errors import InvalidData
from dcnr.model.lora import LoRA
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.recipe import AdamW
from dcnr.protocol import messages as m
from tests.chats import talk
from tests.client.fake import FakeNetwork
from tests.client.test_connect import ask

POOL, FEE, GONE = (Passage(title="Rules", text=text) for text in ("It opens at 7.", "It costs 4.", "It is closed."))
SETTING = {"community": "Pool club", "today": "2025-03-01", "instructions": "Be brief."}


def example(answer, *passages, earlier=()):
    prompt = *earlier, {"role": "user", "content": f"Is it {answer}?"}
    return RatedExample(prompt=prompt, chosen=answer, passages=tuple(one.id for one in passages))


def network(examples, split=""):
    """Has three documents, and sends one text in each reply."""
    texts = {
        name: DocumentText(name=name, title="Rules", source_sha256="", passages=(passage,)).to_bytes()
        for name, passage in {"pool": POOL, "fee": FEE, "copy": POOL}.items()
    }
    sizes = {"source_sha256": "", "passages": 1, "size_bytes": 1, "unix_s": 0, "uploaded": False}
    infos = tuple(m.DocumentInfo(id=name, number=n, name=name, **sizes) for n, name in enumerate(texts, 1))
    approved = tuple(
        m.ApprovedExample(submission=str(n), number=n, split=split, text=one.to_bytes())
        for n, one in enumerate(examples, 1)
    )
    return FakeNetwork(
        {
            m.ListApproved: lambda asked: m.ApprovedList(
                examples=approved[asked.after :], position=1, version=1, pending=0, held_out_questions=()
            ),
            m.ListDocuments: m.DocumentList(revision="r", documents=infos, more=False, trusted_only=False),
            m.ReadDocuments: lambda asked: m.DocumentTexts(texts=(texts[asked.ids[0]],)),
        }
    )


def frozen(fake, setting=None):
    told = []
    return ask(fake, lambda net: community_data.snapshot(net, told.append, None, setting)), told


@pytest.mark.parametrize(
    ("answer", "kept"),
    [("7 [2]", True), ("7", True), ("1 [12]", True), ("no [1]", False), ("no [2, 1]", False), ("[2][1]", False)],
)
def test_a_passage_keeps_its_number_unless_the_answer_cites_one_that_is_gone(answer, kept):
    snapshot, told = frozen(network([example(answer, GONE, POOL), example("plain")]))
    expected = {"submission 1": with_passages(f"Is it {answer}?", {2: POOL})} if kept else {}
    questions = {
        name: messages[0]["content"] for name, messages in snapshot.splits.train.items() if "Passage" not in name
    }
    assert questions == expected | {"submission 2": "Is it plain?"}
    assert snapshot.documents == ("copy", "pool") * kept
    assert told[0].endswith("removed or changed: 1") != kept


def test_excerpts_stay_with_their_passages_when_one_is_gone():
    excerpts = tuple(ExcerptReference(spans=(span,)) for span in ((0, 2), (3, 13), (0, 999)))
    examples = [replace(example(answer, GONE, POOL, FEE), excerpts=excerpts) for answer in ("7 [2]", "no [1]")]
    train = frozen(network(examples))[0].splits.train
    assert not any(name.startswith("submission 2") for name in train)
    question, answer = train["submission 1"]
    assert {"opens at 7", FEE.text} < set(question["content"].splitlines())
    assert answer["content"] == "7"


def test_a_corrected_citation_is_no_preference():
    rated = replace(example("7 [1]", POOL), rejected="7", excerpts=(ExcerptReference(spans=()),))
    assert rated.with_passages({POOL.id: POOL}).rejected == ""


def test_an_example_without_any_of_its_passages_is_left_out_but_keeps_its_split():
    snapshot, _ = frozen(network([example(str(n), GONE) for n in range(20)]))
    assert (snapshot.splits.train, snapshot.splits.validation, len(snapshot.newly_held_out)) == ({}, {}, 3)


def test_only_examples_with_passages_lose_the_loss_on_earlier_answers():
    earlier = talk("Hi", "Hello")
    snapshot, _ = frozen(network([example("a", POOL, earlier=earlier), example("b", earlier=earlier)]))
    masked = [[one.get("masked", False) for one in messages[1::2]] for messages in snapshot.splits.train.values()]
    assert masked == [[True, False], [False, False]]
    assert [messages[-2].get("has_passages") for messages in snapshot.splits.train.values()] == [True, None]


@pytest.mark.parametrize(("passages", "requests"), [((), 0), ((FEE,), 3)])
def test_documents_are_only_downloaded_if_an_example_has_passages(passages, requests):
    frozen(fake := network([example("a", *passages)]))
    assert sum(isinstance(one, m.ReadDocuments) for one in fake.asked) == requests
    assert any(isinstance(one, m.ListDocuments) for one in fake.asked) == bool(passages)


@pytest.mark.parametrize("split", ["", "train", "validation"])
def test_an_evaluation_only_has_examples_that_a_frozen_dataset_holds_out(split):
    fake = network([example("a", POOL)], split)
    if split != "validation":
        with pytest.raises(InvalidData, match="no example is held out"):
            ask(fake, community_data.held_out_examples)
    else:
        (messages,) = ask(fake, community_data.held_out_examples).train.values()
        assert (messages[0]["content"], messages[0]["has_passages"]) == (with_passages("Is it a?", {1: POOL}), True)


def test_a_chat_keeps_its_own_setting_and_an_example_with_whole_passages_gets_none():
    chat = replace(example("a"), setting=SETTING | {"today": "2020-01-01", "instructions": ""})
    examples = [chat, example("b", POOL)]
    assert frozen(network(examples), SETTING)[0].splits == frozen(network(examples))[0].splits


@pytest.mark.parametrize("own", [(), ({"role": "system", "content": "Rhyme."},)], ids=["plain", "system prompt"])
def test_an_example_has_the_setting_once_also_if_it_was_exported_with_it(own):
    (messages,) = frozen(network([example("a", earlier=own)]), SETTING)[0].splits.train.values()
    assert messages[0]["content"].endswith("1 March 2025.\n\nBe brief." + "\n\nRhyme." * len(own))
    uploaded = RatedExample.from_json({"prompt": list(messages[:-1]), "chosen": "a"})
    (again,) = frozen(network([uploaded]), SETTING)[0].splits.train.values()
    assert [turn["content"] for turn in again] == [turn["content"] for turn in messages]


def test_an_evaluation_gives_a_written_example_the_setting_of_training():
    fake = network([example("a")], "validation")
    (evaluated,) = ask(fake, lambda net: community_data.held_out_examples(net, SETTING)).train.values()
    (trained,) = frozen(fake, SETTING)[0].splits.validation.values()
    assert evaluated[0]["content"] == trained[0]["content"] != "Is it a?"


@pytest.mark.parametrize(
    ("chosen", "rate"),
    [
        ({"lora": LoRA()}, 5e-4),
        ({"lora": LoRA(), "optimizer": AdamW(), "unchosen": ["lr", "warmup"]}, 5e-4),
        ({"lora": LoRA(), "steps": 5000}, 3e-4),
        ({"lora": LoRA(), "optimizer": AdamW(lr=1e-3)}, 1e-3),
        ({"steps": 10}, 3e-4),
    ],
    ids=["default", "default of the command", "long", "chosen", "without LoRA"],
)
def test_only_the_default_learning_rate_of_lora_is_lowered(chosen, rate):
    options, size = TrainOptions("", "", **chosen), DataSize(train=70, validation=4, mean_tokens=130, chat=True)
    before = options.recipe(size)
    after = community_data.with_learning_rate(options, before).recipe(size)
    assert after == replace(before, optimizer=replace(before.optimizer, lr=rate))
