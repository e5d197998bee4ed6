"""``dcnr.LLM.generate`` and ``chat``."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

import dcnr
from dcnr import SamplingParams, StructuredOutputsParams
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.errors import ComputeError, UsageError
from tests import reciting_model
from tests.chats import talk
from tests.tool_templates import HERMES

pytestmark = pytest.mark.portable

SEEDED = SamplingParams(seed=3, max_tokens=12, ignore_eos=True, logprobs=2)


def completions(outputs):
    return [output.outputs for output in outputs]


@pytest.fixture
def batches(monkeypatch):
    """The number of sequences in each step."""
    sizes, forward = [], ModelRunner.forward

    def counting(runner, batch):
        sizes.append(len({slot for slot, _, _ in batch.rows}))
        return forward(runner, batch)

    monkeypatch.setattr(ModelRunner, "forward", counting)
    return sizes


@pytest.mark.trial
def test_many_prompts_share_batches_and_get_the_outputs_of_single_ones(llm, batches):
    prompts = [f"{number} boats" for number in range(40)]
    together = llm.generate(prompts, SEEDED)
    assert max(batches) == 16
    assert [(one.request_id, one.prompt, one.finished) for one in together] == [
        (str(n), text, True) for n, text in enumerate(prompts)
    ]
    with ThreadPoolExecutor(3) as threads:
        assert completions(threads.map(lambda prompt: llm.generate(prompt, SEEDED)[0], prompts)) == completions(
            together
        )
    assert llm.generate([]) == llm.chat([]) == []


def test_a_prompt_may_be_text_or_tokens(llm):
    expected = llm.generate("row", SEEDED)
    ids = expected[0].prompt_token_ids
    for prompt in (
        ids,
        [ids],
        np.array(ids),
        np.array([ids]),
        {"prompt_token_ids": ids},
        {"prompt": "row"},
        iter(["row"]),
    ):
        assert llm.generate(prompt, SEEDED) == expected


def test_max_tokens_none_fills_the_context_and_an_omitted_one_does_not(folder):
    with dcnr.LLM(folder, max_model_len=40) as llm:
        omitted = SamplingParams(ignore_eos=True)
        outputs = llm.generate([[1, 2], [1, 2]], [omitted, replace(omitted, max_tokens=None)])
    assert [len(output.outputs[0].token_ids) for output in outputs] == [16, 38]


def test_each_conversation_may_have_its_own_parameters(llm):
    one, two = llm.chat([talk("a"), talk("b")], [SEEDED, replace(SEEDED, n=2, max_tokens=5)])
    assert one.prompt == "<|im_start|>user\na<|im_end|>\n<|im_start|>assistant\n"
    assert [len(each.token_ids) for each in (*one.outputs, *two.outputs)] == [12, 5, 5]
    assert two.outputs[0].token_ids != two.outputs[1].token_ids
    assert llm.chat(talk("a"), SEEDED, chat_template_kwargs={"enable_thinking": False})[0].prompt.endswith(
        "</think>\n\n"
    )
    assert llm.chat(talk("a", "b"), SEEDED, continue_final_message=True)[0].prompt.endswith("assistant\nb")


def test_tools_reach_the_prompt_and_their_calls_are_parsed(tmp_path):
    tokens = ('<tool_call>\n{"name": "book", ', '"arguments": {"seats": 4}}\n</tool_call>')
    parameters = {"type": "object", "properties": {"seats": {"type": "integer"}}}
    tool = {"type": "function", "function": {"name": "book", "description": "Books a boat.", "parameters": parameters}}
    with dcnr.LLM(reciting_model.write(tmp_path / "caller", 1024, tokens, HERMES)) as llm:
        (output,) = llm.chat(talk("A four, please."), SamplingParams(temperature=0, max_tokens=60), tools=[tool])
    assert "Books a boat." in output.prompt
    (completion,) = output.outputs
    assert completion.text == ""
    assert [(call.name, json.loads(call.arguments)) for call in completion.tool_calls] == [("book", {"seats": 4})]


def test_a_stream_adds_up_to_the_whole_output(llm):
    params = replace(SEEDED, n=2)
    deltas = list(llm.generate(["a", "b"], params, stream=True))
    for whole in llm.generate(["a", "b"], params):
        own = [delta for delta in deltas if delta.request_id == whole.request_id]
        assert [delta.finished for delta in own] == [False] * 23 + [True]
        for completion in whole.outputs:
            parts = [delta.outputs[0] for delta in own if delta.outputs[0].index == completion.index]
            assert "".join(part.text for part in parts) == completion.text
            assert [token for part in parts for token in part.token_ids] == completion.token_ids


def test_closing_a_stream_aborts_its_request(llm, batches, monkeypatch):
    closed, forward = threading.Event(), ModelRunner.forward

    def held_after_one_step(runner, batch):
        if batches:
            closed.wait()
        return forward(runner, batch)

    monkeypatch.setattr(ModelRunner, "forward", held_after_one_step)
    stream = llm.generate("a", replace(SEEDED, max_tokens=500), stream=True)
    next(stream)
    stream.close()
    closed.set()
    llm.generate("b", SEEDED)
    assert set(batches) == {1}
    assert len(batches) <= 2 + SEEDED.max_tokens


@pytest.mark.parametrize("form", [dict, json.dumps])
def test_a_completion_follows_its_schema(llm, form):
    schema = {"type": "object", "properties": {"day": {"enum": ["Monday", "Friday"]}}, "required": ["day"]}
    params = SamplingParams(seed=1, n=3, max_tokens=300, structured_outputs=StructuredOutputsParams(json=form(schema)))
    for completion in llm.generate("When?", params)[0].outputs:
        assert completion.finish_reason == "stop"
        assert json.loads(completion.text) in ({"day": "Monday"}, {"day": "Friday"})


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda llm: llm.generate(["a", "b" * 600]), "(?s)maximum context length is 512.*index 1"),
        (lambda llm: llm.generate(talk("a")), "use chat"),
        (lambda llm: llm.generate(b"a"), "must be JSON values"),
        (lambda llm: llm.chat("a"), "expected a list such as"),
        (lambda llm: llm.generate("a", {"seed": 1}), "expected a dcnr.SamplingParams"),
        (lambda llm: llm.generate(["a", "b"], [SEEDED]), "a list of 2"),
        (lambda llm: llm.generate("a", SamplingParams(top_p=2), stream=True), "top_p: expected a number from 0 to 1"),
        (lambda llm: llm.generate("a", SamplingParams(structured_outputs={})), "StructuredOutputsParams"),
        (lambda llm: llm.generate("a", lora_request=["x"]), "expected one folder"),
        (lambda llm: llm.generate("a", lora_request="nope"), "a folder with adapter_config.json"),
    ],
)
def test_an_invalid_request_is_refused_before_any_is_computed(llm, batches, call, message):
    with pytest.raises(UsageError, match=message):
        call(llm)
    assert batches == []


def test_a_failed_step_reaches_the_caller_and_leaves_the_model_usable(llm, monkeypatch):
    def failing(*_):
        raise ComputeError("not finite")

    expected = llm.generate("a", SEEDED)
    with monkeypatch.context() as patch:
        patch.setattr(ModelRunner, "sample", failing)
        with pytest.raises(ComputeError, match="not finite"):
            llm.generate(["a", "b"], SEEDED)
    assert llm.generate("a", SEEDED) == expected


@pytest.mark.parametrize("repetition", range(3))
def test_closing_a_model_ends_the_calls_of_other_threads(folder, repetition, caplog):
    def generate_for_ever():
        running.wait()
        while True:
            shared.generate(["a", "b"], SEEDED)

    running = threading.Barrier(4)
    with ThreadPoolExecutor(3) as threads, dcnr.LLM(folder) as shared:
        calls = [threads.submit(generate_for_ever) for _ in range(3)]
        running.wait()
        stream = shared.generate("c", SEEDED, stream=True)
        next(stream)
    for ended in (*(call.result for call in calls), stream.__next__):
        with pytest.raises(UsageError, match="this LLM is closed"):
            ended()
    assert caplog.text == ""


def test_the_seed_of_a_model_determines_those_of_its_requests(folder):
    with dcnr.LLM(folder, seed=1, enable_lora=True) as one, dcnr.LLM(folder, seed=1, enable_lora=False) as other:
        first, second = completions(one.generate(["a", "a"]))
        assert first != second
        assert completions(other.generate(["a", "a"])) == [first, second]
        with pytest.raises(UsageError, match="enable_lora=False"):
            other.generate("a", lora_request=folder)


def test_the_context_length_can_be_chosen(folder):
    with dcnr.LLM(folder, max_model_len=8) as short:
        assert len(short.generate("abc", SEEDED)[0].outputs[0].token_ids) == 5
    with pytest.raises(UsageError, match="closed"):
        short.generate("abc")
    with pytest.raises(UsageError, match="at most the model's 512"):
        dcnr.LLM(folder, max_model_len=513)
