"""The programs that people use, against the gateway.

They belong to the extra ``clients``. Without it these tests are skipped.
"""

import asyncio
import importlib.util
import json

import pytest

from dcnr.errors import NoCapacity
from tests.gateway.decoding import Computed
from tests.gateway.serving import Model, served, tokenizer

# What other projects warn about is not ours.
pytestmark = pytest.mark.filterwarnings("ignore")
HELLO = [{"role": "user", "content": "Hi"}]


@pytest.fixture(autouse=True)
def _installed(monkeypatch, tmp_path):
    if missing := [name for name in ("openai", "litellm", "llm", "lm_eval") if importlib.util.find_spec(name) is None]:
        pytest.skip(f"{', '.join(missing)} not installed: pip install -e '.[clients]'")
    # These would otherwise contact other machines, or write into the developer's folders.
    for name in ("LITELLM_LOCAL_MODEL_COST_MAP", "HF_HUB_OFFLINE", "HF_DATASETS_OFFLINE"):
        monkeypatch.setenv(name, "True")
    monkeypatch.setenv("LLM_USER_PATH", str(tmp_path / "llm"))


async def test_openai():
    import openai

    def ask(address):
        with openai.OpenAI(base_url=f"{address}/v1", api_key="none") as client:
            assert [one.id for one in client.models.list()] == ["current", "owner/small"]
            assert client.models.retrieve("owner/small").id == "owner/small"
            answer = client.chat.completions.create(model="current", messages=HELLO, logprobs=True, top_logprobs=2)
            assert answer.choices[0].message.content == "Hello, world!"
            assert answer.choices[0].logprobs.content[0].top_logprobs[0].token == "H"
            assert answer.usage.completion_tokens == 14
            text = client.completions.create(model="current", prompt="Hi", stop=[","], logprobs=1, echo=True)
            assert text.choices[0].text == "HiHello"
            with pytest.raises(openai.NotFoundError):
                client.chat.completions.create(model="gpt-4", messages=HELLO)
            with pytest.raises(openai.BadRequestError, match="name: expected") as refused:
                client.chat.completions.create(model="current", messages=HELLO, tools=[{"type": "function"}])
            assert refused.value.param == "tools[0].name"

    async with served(Model()) as address:
        await asyncio.to_thread(ask, address)
        async with openai.AsyncOpenAI(base_url=f"{address}/v1", api_key="none") as client:
            stream = await client.chat.completions.create(
                model="current", messages=HELLO, stream=True, stream_options={"include_usage": True}
            )
            chunks = [chunk async for chunk in stream]
            assert "".join(one.choices[0].delta.content or "" for one in chunks[:-1]) == "Hello, world!"
            assert chunks[-1].usage.total_tokens == 23


async def test_openai_repeats_a_request_only_if_that_can_help():
    import openai

    busy = Model(says="", fails=NoCapacity("others wait"))
    busy.end = None
    async with (
        served(busy) as address,
        openai.AsyncOpenAI(base_url=f"{address}/v1", api_key="x", max_retries=1) as client,
    ):
        with pytest.raises(openai.RateLimitError, match="others wait"):
            await client.completions.create(model="current", prompt="Hi", max_tokens=1)
        assert len(busy.asked) == 2
        with pytest.raises(openai.BadRequestError):
            await client.completions.create(model="current", prompt="Hi", temperature=-1)
        assert len(busy.asked) == 2


@pytest.mark.trial
async def test_litellm():
    import litellm

    litellm.telemetry = False
    async with served(Model(context=40)) as address:
        settings = {"model": "openai/owner/small", "api_base": f"{address}/v1", "api_key": "none"}
        answer = await litellm.acompletion(messages=HELLO, **settings)
        assert answer.choices[0].message.content == "Hello, world!"
        stream = await litellm.acompletion(messages=HELLO, stream=True, **settings)
        assert "".join([part.choices[0].delta.content or "" async for part in stream]) == "Hello, world!"
        with pytest.raises(litellm.ContextWindowExceededError):
            await litellm.acompletion(messages=[{"role": "user", "content": "Hello, world! " * 40}], **settings)


@pytest.mark.trial
async def test_llm():
    from llm.default_plugins.openai_models import Chat

    def ask(address, stream):
        model = Chat("small", model_name="owner/small", api_base=f"{address}/v1")
        model.needs_key = None
        answer = model.prompt("Hi", system="Be brief.", stream=stream)
        assert answer.text() == "Hello, world!"
        usage = answer.usage()
        assert (usage.input, usage.output) == (27, 14)

    async with served(Model()) as address:
        for stream in (True, False):
            await asyncio.to_thread(ask, address, stream)


@pytest.fixture
def small(tmp_path):
    """A small model of transformers with random weights, and its folder."""
    import torch
    import transformers

    torch.manual_seed(0)
    config = transformers.GPT2Config(
        vocab_size=258, n_positions=64, n_embd=32, n_layer=2, n_head=2, bos_token_id=256, eos_token_id=257
    )
    model = transformers.GPT2LMHeadModel(config).eval()
    for parameter in model.parameters():
        torch.nn.init.normal_(parameter, std=0.3)
    folder = tmp_path / "small"
    model.save_pretrained(folder)
    (folder / "tokenizer.json").write_bytes(tokenizer().to_json())
    return model, folder


@pytest.mark.trial
async def test_lm_eval_finds_the_scores_of_transformers(small, tmp_path):
    import torch
    from lm_eval import simple_evaluate
    from lm_eval.api.task import ConfigurableTask
    from lm_eval.tasks import TaskManager

    documents = [
        {"question": f"{n} and {n + 1} are", "choices": [" odd", " even", f" {2 * n + 1}"], "answer": n % 3}
        for n in range(9)
    ]
    file = tmp_path / "questions.jsonl"
    file.write_text("".join(json.dumps(one) + "\n" for one in documents))
    task = ConfigurableTask(
        config={
            "task": "sums",
            "dataset_path": "json",
            "dataset_kwargs": {"data_files": {"test": str(file)}, "cache_dir": str(tmp_path / "cache")},
            "test_split": "test",
            "output_type": "multiple_choice",
            "doc_to_text": "question",
            "doc_to_choice": "choices",
            "doc_to_target": "answer",
            "target_delimiter": "",
            "metric_list": [{"metric": "acc"}],
        }
    )

    def evaluate(address):
        return simple_evaluate(
            model="local-completions",
            model_args={"model": "current", "base_url": f"{address}/v1/completions", "max_length": 64},
            tasks=[task],
            task_manager=TaskManager(include_defaults=False),
            batch_size=4,
            bootstrap_iters=0,
        )

    model, folder = small
    async with served(Computed(folder=folder)) as address:
        found = await asyncio.to_thread(evaluate, address)

    right = 0
    samples = {one["doc"]["question"]: one["resps"] for one in found["samples"]["sums"]}
    for document in documents:
        scores = []
        for choice, [(theirs, greedy)] in zip(document["choices"], samples[document["question"]], strict=True):
            tokens = torch.tensor(tokenizer().encode(document["question"] + choice))
            with torch.inference_mode():
                logprobs = model(tokens[None]).logits[0, :-1].log_softmax(-1)[-len(choice) :]
            answer = tokens[-len(choice) :]
            scores.append(float(logprobs.gather(1, answer[:, None]).sum()))
            assert theirs == pytest.approx(scores[-1], abs=1e-3)
            assert greedy == bool((logprobs.argmax(-1) == answer).all())
        right += scores.index(max(scores)) == document["answer"]
    assert found["results"]["sums"]["acc,none"] == pytest.approx(right / len(documents))
