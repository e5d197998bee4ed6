"""``dcnr eval``, the comparison after fine-tuning, and contexts beyond the training length, through real processes."""

import json
import re
import urllib.request

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.client.blocking import Client
from dcnr.compute.formats import read_pretrained
from dcnr.errors import InvalidData, NotFound, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3
from tests.chats import talk
from tests.e2e.processes import wait_for_nodes
from tests.waiting import until

pytestmark = pytest.mark.trial


PAIRS = [(f"Is {n} even?\x1b[2J", "no" if n % 2 else "yes") for n in range(40)]
RECORDS = [{"messages": talk(*pair)} for pair in PAIRS]
TEXT = "".join(f"{n} and {n} are {2 * n}.\n" for n in range(200))


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    """One PNode, until a test needs more: each one starts a serving process for each evaluation."""
    with LocalNetwork(tmp_path_factory.mktemp("network"), 1, gateway=("--listen", "127.0.0.1:0")) as network:
        yield network


@pytest.fixture(scope="module")
def net(local, tmp_path_factory):
    """Has the releases ``chat`` and ``plain``, with 512 positions, rows of 48 tokens, and different chat templates."""
    folder = tmp_path_factory.mktemp("models")
    with dcnr.connect(local.address) as client:
        for name, template in (("chat", small_qwen3.TEMPLATE), ("plain", "")):
            client.add_release(read_pretrained(small_qwen3.write(folder / name, template), context=48), name=name)
        yield client


@pytest.fixture(scope="module")
def run(local, net):
    def invoke(*words, code=0):
        done = CliRunner().invoke(app, list(map(str, words)), env={"DCNR_NETWORK": local.address})
        assert done.exit_code == code, done.output
        return done

    return invoke


@pytest.fixture(scope="module")
def trained(net, run):
    """The output of the session ``club``, which learns to answer yes or no."""
    net.add_data(RECORDS, like="chat", name="pairs", split=0.25)
    options = "--steps", 30, "--batch-size", 4, "--microbatches", 1, "--lr", 0.01, "--checkpoint-every", 15
    return run("train", "chat", "--data", "pairs", "--name", "club", *options).stdout


def test_the_comparison_after_lora_on_an_int8_base_needs_no_float32_copy(net, run, trained):
    shown = run("train", "chat", "--data", "pairs", "--name", "adapted", "--lora", "--steps", 2).stdout
    quantized, exact = (net.evaluate("adapted", "pairs", precision=each)[0].loss for each in ("int8", "float32"))
    assert f"{quantized:.4f} after" in shown
    assert 1e-4 < abs(quantized - exact) < 0.02 * exact
    assert "int4" in run("eval", "adapted", "--data", "pairs", "--precision", "int4", code=2).stderr


def test_training_ends_with_a_comparison_whose_loss_is_that_of_validation(net, trained):
    validation = net.session("club").validate()
    before, after = net.evaluate(["chat", "club"], "pairs", samples=10)
    assert after.loss == pytest.approx(validation.loss, abs=1e-5)
    assert (after.examples, after.step, before.exact_match) == (validation.rows, 30, 0.0)
    generated = [one.complete and one.answer == one.expected for one in after.samples]
    assert 0 < after.exact_match == sum(generated) / 10
    assert f"validation loss {before.loss:.4f} before, {after.loss:.4f} after (10 of 10 held-out" in trained
    assert {(one.question, one.expected) for one in after.samples} < set(PAIRS)
    assert [trained.count(f"\n{label}: ") for label in ("prompt", "expected", "base", "result")] == [3] * 4
    assert "\x1b" not in trained
    assert re.search(r"next: dcnr model promote club --name club-v1 .*\n +dcnr chat .*\n$", trained)


def test_an_interrupted_comparison_leaves_the_training_a_success(run, trained, monkeypatch):
    def interrupted(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr(Client, "evaluate", interrupted)
    done = run("session", "follow", "club")
    assert "no comparison with the base: interrupted\n" in done.stderr
    assert "dcnr model promote club" in done.stdout


def test_a_repeated_command_and_a_session_as_model_get_advice_that_works(net, run):
    net.add_data(RECORDS, like="chat", name="again", split=0.0)
    command = "train", "chat", "--data", "again", "--steps", 1, "--name", "twice"
    run(*command)
    assert "run `dcnr model promote twice --name NAME`" in run("train", "twice", *command[2:6], code=2).output
    (advice,) = re.findall(r"next: dcnr (model promote \w+ --name twice-v1)", run(*command).stdout)
    run(*advice.split())


def test_each_model_reads_a_file_with_its_own_template(net, run, trained, tmp_path):
    path = tmp_path / "pairs.csv"
    path.write_text("Frage,Erwiderung\nIs 3 even?,no\nNone,\nLong," + "x" * 600 + "\nBeyond the rows," + "y" * 100)
    columns = {"prompt": "Frage", "completion": "Erwiderung"}
    words = "--data", path, "--column", "prompt=Frage,completion=Erwiderung"
    chat, plain = json.loads(run("eval", "club@15", "plain", *words, "--json").stdout)
    assert (chat["step"], chat["examples"], chat["too_long"], chat["unanswered"]) == (15, 2, 1, 1)
    for name, result in (("chat", chat), ("plain", plain)):
        assert result["tokens"] == sum(
            sum(one.mask) for one in net.chat_examples(path, name, columns=columns, context=512)
        )
    with pytest.raises(InvalidData, match="another tokenizer or chat template than release plain"):
        net.evaluate(["club", "plain"], "pairs")
    with pytest.raises(NotFound, match="no checkpoint of step 7, only of 15, 30"):
        net.evaluate("club@7", "pairs")


def test_reasoning_is_not_scored(net, tmp_path):
    block = "{{ '<think>\\n\\n</think>\\n\\n' if m.role == 'assistant' }}{{ m.content }}<|im_end|>"
    template = (
        "{% for m in messages %}{{ m.role }}:" + block + "{% endfor %}{{ 'assistant:' if add_generation_prompt }}"
    )
    net.add_release(read_pretrained(small_qwen3.write(tmp_path / "thinks", template)), name="thinks")
    (chat, thinks) = net.evaluate(["chat", "thinks"], RECORDS[:2], samples=1)
    assert sum(sum(one.mask) for one in net.chat_examples(RECORDS[:2], "thinks")) > thinks.tokens == chat.tokens
    assert [(one.question, one.expected) for one in thinks.samples] == PAIRS[:1]


def test_text_is_cut_into_the_rows_of_training_also_if_they_take_all_positions(net, run, tmp_path):
    (path := tmp_path / "sums.txt").write_text(TEXT)
    dataset = net.add_data(path, name="sums", tokenizer="bytes", split=0.2)
    model = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=300, context=32)
    session = net.train(model, dataset, steps=1, batch_size=2, microbatches=1, name="own")
    session.wait()
    (result,), validation = net.evaluate("own", "sums", max_pnodes=1), session.validate()
    assert (result.examples, result.exact_match) == (validation.rows, None)
    assert result.loss == pytest.approx(validation.loss, abs=1e-5)
    header, row = (line.split() for line in run("eval", "own", "--data", path).stdout.splitlines())
    assert (header[:2], row[0], row[3], row[5]) == (["model", "loss"], "own@1", "-", f"{len(TEXT) - 1:,}")


def test_a_release_with_short_rows_serves_all_its_positions(local, net, run):
    def ask(path, body=None):
        data = body and json.dumps(body).encode()
        with urllib.request.urlopen(f"http://{local.gateways[0].address}/v1/{path}", data) as response:
            return json.load(response)

    assert ask("models/chat")["max_model_len"] == 512
    found = ask(
        "chat/completions",
        {"model": "chat", "messages": talk("x" * 450, "")[:1], "max_tokens": 4096, "ignore_eos": True},
    )
    assert (found["usage"]["total_tokens"], found["choices"][0]["finish_reason"]) == (512, "length")
    assert "".join(net.generate("chat", "x" * 500, max_tokens=4096))
    with pytest.raises(UsageError, match="maximum context length is 512 tokens"):
        list(net.generate("chat", "x" * 600))
    assert "512; sessions train on 48 by default" in run("model", "show", "chat").stdout


def test_all_pnodes_take_part_and_a_lost_one_changes_nothing(local, net):
    def kill(doing, done, _):
        if doing.startswith("evaluating") and done >= 20 and not killed:
            killed.append(local.kill(0))

    killed = []
    (alone,) = net.evaluate("plain", RECORDS * 4)
    local.start_pnode()
    local.start_pnode()
    wait_for_nodes(net, 3)
    until(lambda: not any(state.name == "plain" for node in net.nodes() for state in node.servings))
    (whole,) = net.evaluate("plain", RECORDS * 4)
    assert whole.loss == alone.loss
    assert set(whole.pnodes) == {child.peer for child in local.pnodes}
    until(lambda: not any(state.name == "plain" for node in net.nodes() for state in node.servings))
    (disturbed,) = net.evaluate("plain", RECORDS * 4, on_progress=kill)
    assert killed
    assert (disturbed.loss, disturbed.examples, disturbed.tokens) == (whole.loss, 160, whole.tokens)


def test_models_take_turns_on_a_pnode_with_memory_for_one(tmp_path):
    read = read_pretrained(small_qwen3.write(tmp_path / "model", small_qwen3.TEMPLATE), context=48)
    needs = memory(analyse(read.definition), "float32", LIMITS)
    with (
        LocalNetwork(tmp_path / "network", 1, memory_bytes=needs.fixed + needs.least) as local,
        dcnr.connect(local.address) as net,
    ):
        for name in "ab":
            net.add_release(read, name=name)
        first, second = net.evaluate(["a", "b"], [*RECORDS[:3], {"messages": talk("Long", "x" * 100)}])
    assert (first.loss, first.examples, first.too_long) == (second.loss, 3, 1)
