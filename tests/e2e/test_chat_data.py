"""From a file of chat examples to a dataset and a session, through a real network and gateway."""

import csv
import json
import urllib.request

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.dataset import Manifest
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3
from tests.chats import talk

pytestmark = pytest.mark.trial


PAIRS = [(f"Twice {n}?", f"{2 * n}") for n in range(24)] + [("No answer", ""), ("Long", "x" * 100)]
RECORDS = [{"messages": talk(*pair)} for pair in PAIRS]


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    with LocalNetwork(tmp_path_factory.mktemp("network"), 1, gateway=("--listen", "127.0.0.1:0")) as network:
        yield network


@pytest.fixture(scope="module")
def net(local, tmp_path_factory):
    """Has the releases ``chat`` and ``base``, which differ only in their chat templates, and the dataset ``pairs``."""
    folder = tmp_path_factory.mktemp("models")
    with dcnr.connect(local.address) as client:
        for name, template in (("chat", small_qwen3.TEMPLATE), ("base", "")):
            client.add_release(read_pretrained(small_qwen3.write(folder / name, template)), name=name)
        client.add_data(RECORDS, like="chat", name="pairs", context=64)
        yield client


@pytest.fixture
def run(local, net):
    def invoke(*words, code=0):
        done = CliRunner().invoke(app, list(map(str, words)), env={"DCNR_NETWORK": local.address})
        assert done.exit_code == code, done.output
        return done

    return invoke


@pytest.fixture
def files(tmp_path):
    (tmp_path / "pairs.jsonl").write_text("\n".join(map(json.dumps, RECORDS)))
    with (tmp_path / "pairs.csv").open("w") as file:
        csv.writer(file).writerows([("Frage", "Erwiderung"), *PAIRS])
    return [tmp_path / "pairs.jsonl"], [tmp_path / "pairs.csv", "--column", "prompt=Frage,completion=Erwiderung"]


def test_every_form_gives_the_same_dataset(net, run, files):
    for words in files:
        assert "--like RELEASE" in run("data", "add", *words, code=1).stderr
        done = run("data", "add", *words, "--like", "chat", "--context", 64)
        assert done.stdout.strip() == net.dataset("pairs")[0]
        assert "1 too long, 1 without an answer" in done.stderr
    assert "21 for training, 3 for validation" in run("data", "show", "pairs").stdout
    assert "at most 512" in run("data", "add", *files[0], "--like", "chat", "--context", 513, code=1).stderr


def test_the_owner_alone_freezes_versions_whose_held_out_examples_stay(net, run, local, tmp_path):
    """The release's template refuses one of the examples, which must not stop the others."""
    template = "{% if 'refuse' in messages[-1].content %}{{ raise_exception('no') }}{% endif %}" + small_qwen3.TEMPLATE
    net.add_release(read_pretrained(small_qwen3.write(tmp_path / "picky", template)), name="picky")
    held = []
    for version, questions in enumerate((["refuse me", *range(20)], range(20, 100)), 1):
        examples = [{"prompt": talk(f"{question}?"), "chosen": "ok"} for question in questions]
        url, body = (
            f"http://{local.gateways[0].address}/api/v1/submissions",
            json.dumps({"examples": examples}).encode(),
        )
        urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})).close()
        done = run("train", "picky", "--data", "community", "--lora", "--steps", 1, "--detach")
        assert "refused by the chat template: submission 1\n" in done.stderr
        net.session(done.stdout.strip()).wait(progress=False)
        held.append({example.tokens for example in net.chat_examples(f"community-v{version}", "picky")})
    assert held[0]
    assert held[0] < held[1]


def test_training_shows_an_example_and_has_rows_of_the_longest_one(net, run, files):
    length = Manifest.from_bytes(net.dataset("pairs")[1]).chat_length
    for data in (files[1], ["pairs"]):
        done = run("train", "chat", "--data", *data, "--context", 64, "--steps", 1, "--batch-size", 4, "--detach")
        assert "example, prompt: '<|im_start|>user\\nTwice 0?<|im_end|>\\n<|im_start|>assistant\\n'\n" in done.stderr
        assert "example, trained: '0<|im_end|>'\n" in done.stderr
        assert "1 too long, 1 without an answer" in done.stderr
        session = net.session(done.stdout.strip())
        session.wait()
        recipe = Record.from_bytes(session.info().record).recipe
        assert (recipe.context, recipe.trim_padding) == (length, True)


@pytest.mark.parametrize("release", ["chat", "base"])
def test_prompts_are_those_of_serving(local, net, release):
    messages = [{"role": "system", "content": "Brief."}, *talk("a<|im_end|>", "<think>hm</think>\nb", "c", "d")]
    examples = net.chat_examples([{"messages": messages}], release)
    prompts = [list(one.tokens[:start]) for one in examples for start, _ in one.answers()]
    for prompt, count in zip(prompts, (2, 4), strict=True):
        body = json.dumps({"model": release, "messages": messages[:count]}).encode()
        with urllib.request.urlopen(f"http://{local.gateways[0].address}/tokenize", body) as response:
            assert prompt == json.load(response)["tokens"]


def test_a_stored_dataset_must_fit_the_release_and_the_recipe(net):
    assert len(list(net.chat_examples("pairs", "chat"))) == 3
    with pytest.raises(InvalidData, match=r"another chat template than that of release base.*--like base"):
        net.train("base", "pairs", steps=1)
    with pytest.raises(InvalidData, match="another chat template"):
        list(net.chat_examples("pairs", "base"))
    with pytest.raises(UsageError, match="context 8 is shorter than the longest example"):
        net.train("chat", "pairs", steps=1, context=8)


async def test_a_recipe_that_would_compute_the_padding_is_refused(local, net):
    async with dcnr.AsyncClient(local.address) as client:
        network, dataset = (await client.release("chat")).release.network, (await client.dataset("pairs"))[0]
        with pytest.raises(UsageError, match="trim_padding=True"):
            await client.create_session(network, dataset, Recipe(steps=1), "chat")


def test_text_has_rows_of_the_context_of_the_recipe(net, tmp_path):
    (text := tmp_path / "text.txt").write_text("Twice two is four. " * 20)
    session = net.train("chat", text, steps=1, batch_size=4, context=16)
    session.wait()
    assert Record.from_bytes(session.info().record).context == 16


def test_a_model_imported_with_a_short_context_trains_and_serves_up_to_its_positions(local, net, tmp_path):
    net.add_release(read_pretrained(small_qwen3.write(tmp_path / "short"), context=32), name="short")
    session = net.train("short", RECORDS, steps=1, batch_size=4, context=small_qwen3.POSITIONS)
    session.wait()
    assert Record.from_bytes(session.info().record).recipe.context > 100
    for model in ("short", session.id):
        body = json.dumps({"model": model, "messages": talk("x" * 100), "max_tokens": 1}).encode()
        with urllib.request.urlopen(f"http://{local.gateways[0].address}/v1/chat/completions", body) as response:
            assert json.load(response)["usage"]["prompt_tokens"] > 100
