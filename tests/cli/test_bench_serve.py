"""The benchmark of answers, with a tiny model."""

import importlib.util

import pytest

import dcnr
from dcnr.devtools.bench import serve, serve_latency, serve_load
from dcnr.errors import UsageError

TINY = {
    "model_type": "llama",
    "hidden_size": 32,
    "intermediate_size": 64,
    "num_hidden_layers": 1,
    "num_attention_heads": 2,
    "vocab_size": 200,
    "tie_word_embeddings": True,
}


def test_programs_that_are_not_installed_are_left_out(monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda _package: None)
    *left_out, prompt, one, four, sixteen = serve.run("tiny", TINY, [9], rounds=2)
    assert left_out == [
        {"left_out": "transformers: pip install transformers"},
        {"left_out": "llama.cpp: pip install xllamacpp gguf"},
    ]
    assert [line["answers"] for line in (prompt, one, four, sixteen)] == [0, 1, 4, 16]
    for line in (prompt, one, four, sixteen):
        (speeds,) = line["tokens_per_s"].values()
        assert len(speeds) == 2
        assert min(speeds) > 0


class Counting:
    def __init__(self):
        self.read_texts, self.continued = [], []

    def prefill(self, text):
        self.read_texts.append(text)

    def decode(self, text, count):
        assert text == self.read_texts[-1]
        self.continued.append((len(text), count))
        return [0.0, 1.0, 2.0]


def test_only_figures_with_goals_get_all_rounds_on_a_slow_machine(monkeypatch):
    monkeypatch.setattr(serve, "ENOUGH_S", -1.0)
    first, second = Counting(), Counting()
    lines = list(serve.turns("gpt2", {"first": first, "second": second}, [256, 900], 3, 200))
    assert [len(text) for text in first.read_texts] == [serve.WARM_UP, 256, 256, 256, 900]
    assert (first.read_texts, first.continued) == (second.read_texts, second.continued)
    assert [line["tokens_per_s"]["first"] for line in lines if line["answers"] == 4] == [[4.0] * 3, [4.0]]


def test_an_unknown_part_is_refused():
    with pytest.raises(UsageError, match="gpt2, network, smollm2-360m"):
        next(serve.measure(1, only="gpt3"))


@pytest.mark.parametrize(
    ("status", "events", "failure"),
    [
        (200, ['{"choices": [{"finish_reason": "length"}]}', "[DONE]"], ""),
        (200, ['{"choices": [{"finish_reason": "length"}]}'], "the stream has no end"),
        (200, ['{"choices": [{"finish_reason": null}]}', "[DONE]"], "the stream has no end"),
        (200, ['{"error": {"message": "lost"}}', "[DONE]"], "lost"),
        (429, [], "status 429: "),
    ],
)
def test_streams_that_are_not_whole_count_as_errors(status, events, failure):
    assert serve_load.stream_failure(status, "".join(f": alive\n\ndata: {event}\n\n" for event in events)) == failure


def test_streams_arrive_from_real_pnodes():
    (line,) = serve_load.streams(serve_load.tiny(), 40, tokens=3)
    assert (line["value"], line["samples"]) == (0, [])


@pytest.mark.trial
def test_first_tokens_and_answers_beside_training_are_timed():
    trained = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=300, context=16)
    *firsts, beside = serve_latency.times(serve_load.tiny(), trained, 1, tokens=8, threads=1)
    names = [line["figure"].removeprefix("first_token_") for line in firsts]
    assert names == ["with_loading", "after_16", "after_256", "in_a_conversation"]
    assert {name: len(speeds) for name, speeds in beside["samples"].items()} == {"idle": 1, "training": 1}


@pytest.mark.trial
def test_hops_are_timed_with_a_model_on_one_two_and_three_pnodes():
    two, three = serve_latency.hops(serve_latency.divisible(), 1, tokens=4)
    assert (set(two["samples"]), set(three["samples"])) == ({"pnodes_1", "pnodes_2"}, {"pnodes_1", "pnodes_3"})


def test_speeds_are_compared_round_by_round():
    speeds = {"dcnr": [10.0, 30.0, 50.0], "transformers": [10.0, 10.0, 10.0], "llama.cpp": [20.0, 60.0, 200.0]}
    first, second = serve.figures("gpt2", 256, 1, speeds)
    assert (first["value"], first["goal"], first["holds"]) == (3.0, 1.8, True)
    assert (second["value"], second["goal"], second["holds"]) == (0.5, 0.4, True)
    assert second["samples"] == {"dcnr": speeds["dcnr"], "llama.cpp": speeds["llama.cpp"]}
    assert [line["goal"] for line in serve.figures("gpt2", 900, 1, speeds)] == [None, None]


def test_memory_is_measured_in_every_process():
    (line,) = serve_load.growth(serve_load.tiny(), 20)
    assert set(line["samples"]) == {"orchestrator", "pnode-0", "gateway", "answers-0"}
    assert all(min(sizes) > 1_000_000 for sizes in line["samples"].values())


@pytest.mark.trial
def test_an_answer_pauses_when_its_pnode_is_killed():
    (line,) = serve_load.pauses(serve_load.tiny(), 1)
    assert 0 < line["value"] < 60
