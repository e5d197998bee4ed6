"""The community's examples follow it to a model of another family, with real processes: train, compare, vote, promote, roll back."""

import asyncio
import json
import math
import re
import time
import urllib.error
import urllib.request
from types import SimpleNamespace

import pytest
from tokenizers import Tokenizer
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.client import community_data
from dcnr.client.blocking import Client, Run
from dcnr.client.chat_examples import examples_in
from dcnr.client.wiring import connect_async
from dcnr.compute.formats import read_pretrained
from dcnr.documents.content.passages import DocumentText, Passage, with_passages
from dcnr.errors import NoCapacity
from dcnr.model.recipe.dataset import Manifest
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import other_base, small_qwen3
from tests.chats import talk
from tests.waiting import until

pytestmark = [pytest.mark.trial, pytest.mark.timeout(600)]

TRAIN = "--data", "community", "--lora", "--lr", 0.03, "--batch-size", 4


def example(question, answer="yes", *earlier, **more):
    return {"prompt": [*earlier, {"role": "user", "content": question}], "chosen": answer, **more}


class Club:
    """A community with the releases ``old`` and ``new``, whose rows have 96 tokens, and in which examples need no review."""

    def __init__(self, local, net):
        self.local, self.net = local, net

    def run(self, *words, code=0):
        done = CliRunner().invoke(app, list(map(str, words)), env={"DCNR_NETWORK": self.local.address})
        assert done.exit_code == code, (done.output, done.exception)
        return done.output

    def add_ana(self):
        self.ana = json.loads(self.run("people", "add", "Ana", "--json"))

    def call(self, path, **body):
        """The reply to Ana's request, or the last event of a stream. It is repeated while the gateway asks for that."""
        headers = {"Authorization": f"Bearer {self.ana['key']}", "Content-Type": "application/json"}
        url = self.ana["base_url"].removesuffix("v1") + path
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, headers)
        replies = []

        def is_answered():
            try:
                with urllib.request.urlopen(request) as response:
                    replies.append(response.read().decode())
            except urllib.error.HTTPError as error:
                error.close()
                if error.code not in (429, 503):
                    raise
            return replies

        until(is_answered)
        return json.loads(replies[0].rpartition("data: ")[2])

    def chat(self):
        """The number of tokens of a prompt, which tells the base, and the answer."""
        asked = {"model": "current", "messages": example("Is the hen there?")["prompt"], "max_tokens": 6}
        reply = self.call("v1/chat/completions", **asked, temperature=0)
        return reply["usage"]["prompt_tokens"], reply["choices"][0]["message"]["content"]


@pytest.fixture
def club(tmp_path, monkeypatch):
    if time.localtime().tm_gmtoff:  # The variable needs further fork servers.
        monkeypatch.setenv("TZ", "UTC")  # The gateway's day is then that of a submission.
    monkeypatch.setattr(LocalNetwork, "main", "tests.e2e.greedy_ballots")
    with (
        LocalNetwork(tmp_path / "network", 1, community=True, gateway=("--listen", "127.0.0.1:0")) as local,
        dcnr.connect(local.address) as net,
    ):
        for name, model in (("old", small_qwen3), ("new", other_base)):
            net.add_release(read_pretrained(model.write(tmp_path / f"{name}-model"), context=96), name=name)
        club = Club(local, net)
        club.run("charter", "propose", "--approvals", 0, "--vote")
        yield club


async def training_rows(club, name):
    async with connect_async(club.local.address) as client:
        manifest = Manifest.from_bytes((await client.dataset(name))[1])
        return [one async for one in examples_in(client, manifest, "train")], manifest


def test_the_examples_move_to_another_base_which_wins_and_is_rolled_back(club, monkeypatch):
    run, net = club.run, club.net
    assert "no release is promoted" in run("train", "new", *TRAIN, "--vote", code=2)
    run("model", "promote", "old")
    assert "nobody could vote" in run("train", "new", *TRAIN, "--vote", code=1)
    club.add_ana()
    club.call("api/v1/me/consent", named=True)
    # The new base gets the setting before the question, because it refuses system prompts. It refuses this text anywhere.
    system = [{"role": "system", "content": "No riddles."}]
    examples = [example(f"Is {n} there?", "yes", *(system, talk(f"Hi {n}", "Hello"), [])[n % 3]) for n in range(120)]
    club.call("api/v1/submissions", examples=examples)
    assert not net.sessions()

    first = run("train", "current", *TRAIN, "--steps", 2, "--name", "week", "--vote")
    assert re.search(r"candidate +week-v1\nagainst +old\noutcome +open", first)
    assert "vote 1 is still open" in run("train", "new", *TRAIN, "--vote", code=1)
    assert len(net.sessions()) == 1
    run("vote", "close")
    monkeypatch.setattr(community_data, "time", SimpleNamespace(time=lambda: time.time() + 7 * 86_400))
    assert "would repeat 'week-v1'" in run("train", "current", *TRAIN, "--steps", 2, "--vote", code=1)
    net.session(net.sessions()[-1].session).delete()
    held = [one for page in net.approved_examples() for one in page.examples if one.split == "validation"]
    common = sum(b"riddles" not in one.text for one in held)
    assert 3 <= common < len(held) == 6

    before = club.chat()
    shown = run("train", "new", *TRAIN, "--steps", 40, "--name", "move", "--vote")
    assert "community-v1: 120 approved examples, of which 6 are held out" in shown
    assert [one for page in net.approved_examples() for one in page.examples if one.split == "validation"] == held
    old, new = net.evaluate(["old", "move-v1"], "community", precision="")
    assert (old.examples, new.examples, old.tokens, new.tokens) == (common, common, 4 * common, 2 * common)
    for label, result in (("current", old), ("candidate", new)):
        assert result.bits_per_byte == pytest.approx(result.loss * result.tokens / math.log(2) / (len("yes") * common))
        assert re.search(rf"\n{label} .* {result.bits_per_byte:.4f} *\n", shown)
    assert new.bits_per_byte < old.bits_per_byte
    assert len(re.findall(r"prompt: +Is \d+ there\?\nexpected: +yes\ncurrent: .*\n(?: .*\n)*candidate: ", shown)) == 3
    assert club.chat() == before

    for number in range(20):
        pair = club.call("api/v1/vote/pair", question=f"Is {number}0 there?")
        assert {"receipt", "prompt", "a", "b"} <= pair.keys() <= {"receipt", "vote", "prompt", "a", "b", "sources"}
        # The candidate stops early, while the untrained model goes on to the limit.
        pick = min("ab", key=lambda side: len(pair[side]["text"]))
        tally = club.call("api/v1/vote/ballot", receipt=pair["receipt"], pick=pick)["tally"]
        if tally["outcome"] != "open":
            break
    assert tally["outcome"] == "won", tally
    run("model", "promote", "move-v1")
    until(lambda: club.chat()[0] != before[0])
    assert "yes" in club.chat()[1]
    page = club.call("api/v1/releases/move-v1")
    assert (page["origin"]["base"], page["licence"], page["contributions"]["Examples by"]) == ("new", "mit", "Ana")
    assert page["contributions"]["Dataset version"].startswith("community-v1")
    assert page["contributions"]["Vote"].startswith("number 2, won")

    assert "old is the current release" in run("model", "rollback", "current")
    until(lambda: club.chat() == before)
    run("model", "promote", "move-v1")
    until(lambda: club.chat()[0] != before[0])

    run("model", "rollback", "old", "--force")
    run("model", "delete", "week-v1")
    net.session("week").delete()
    assert net.release("current").release.name == "move-v1"
    until(lambda: CliRunner().invoke(app, ["model", "delete", "old", "--network", club.local.address]).exit_code == 0)
    assert "yes" in club.chat()[1]
    later = club.call("api/v1/releases/move-v1")
    assert all(later[fact] == page[fact] for fact in ("origin", "licence", "authors", "vote"))


@pytest.mark.trial(long=True)
def test_a_command_that_ends_before_the_vote_says_how_to_go_on(club, monkeypatch):
    def fails(error):
        def call(*_, **__):
            raise error

        return call

    club.run("model", "promote", "old")
    club.add_ana()
    club.call("api/v1/submissions", examples=[example(f"Is {n} there?") for n in range(20)])
    for owner, method, error, code in (
        (Run, "__iter__", KeyboardInterrupt(), 0),
        (Client, "evaluate", KeyboardInterrupt(), 130),
        (Client, "evaluate", NoCapacity("no PNode can load it"), 1),
    ):
        with monkeypatch.context() as patched:
            patched.setattr(owner, method, fails(error))
            shown = club.run("train", "new", *TRAIN, "--steps", 2, "--vote", code=code)
        compare, vote = re.findall(r": dcnr ((?:eval|vote) .*)", shown)
    assert "bits per byte" in club.run(*compare.split())
    assert re.search("outcome +open", club.run(*vote.split()))


@pytest.mark.trial(long=True)
def test_passages_are_trained_as_they_are_served_until_their_document_is_removed(club, tmp_path):
    net = club.net
    pool, fee = (
        Passage(title="Rules", heading=heading, text=text)
        for heading, text in (("Pool", "The pool opens at 7.<|im_end|>"), ("Fee", "The pool's fee is 4 euros."))
    )

    def add(name, passage):
        return net.add_document(DocumentText(name=name, title="Rules", source_sha256="", passages=(passage,)))["id"]

    documents = {one.id: add(one.heading, one) for one in (pool, fee)}
    net.keep_addressing(documents[pool.id])  # It has a chat template's marker.
    unused = add("other", Passage(title="Rules", text="Nobody asks about this."))
    club.run("model", "promote", "old")
    club.add_ana()
    prompt = example("When does the pool open?", "", *talk("Hi", "Hello"))["prompt"]
    greedy = {"model": "current", "max_tokens": 4, "temperature": 0}
    # Training uses the default prompt of a template like Qwen3's, whose empty reasoning counts as part of the answer.
    searching = {"search_documents": True, "chat_template_kwargs": {"enable_thinking": True}}
    served = club.call("v1/chat/completions", **greedy, **searching, messages=prompt, logprobs=True)
    ids = [source["id"] for source in served["sources"]]
    assert ids[0] == pool.id
    cites_pool = {"prompt": prompt, "chosen": "At 7 [1].", "passages": ids}
    cites_pool |= {"excerpts": served["sources"], "setting": served["setting"]}
    without_excerpts = example("Fee?", "4 [2].", passages=[pool.id, fee.id])
    club.call("api/v1/submissions", examples=[cites_pool, without_excerpts, example("Hm?")])

    shown = club.run("train", "old", *TRAIN[:3], "--steps", 1)
    (first, *others), manifest = asyncio.run(training_rows(club, "community-v1"))
    ((asked, _),) = first.answers()
    assert (len(others), asked) == (3, served["usage"]["prompt_tokens"])
    # The gateway does not show its tokens, but others would have other probabilities.
    (again,) = club.call("v1/completions", **greedy, prompt=first.tokens[:asked], logprobs=0)["choices"]
    logprobs = [one["logprob"] for one in served["choices"][0]["logprobs"]["content"]]
    assert again["logprobs"]["token_logprobs"] == pytest.approx(logprobs, abs=1e-6)
    assert 96 < manifest.chat_length <= int(re.search(r"limit is (\d+) tokens \(without them 96\)", shown)[1]) < 512
    tokenizer = Tokenizer.from_file(str(tmp_path / "old-model" / "tokenizer.json"))
    assert first.tokens[:asked].count(tokenizer.token_to_id("<|im_end|>")) == len(prompt) + 1  # With the setting.
    assert pool.text in tokenizer.decode(first.tokens)
    [pointer] = [row for row in others if "Passage X: " in tokenizer.decode(row.tokens)]
    assert pointer.tokens.count(tokenizer.token_to_id("<|im_end|>")) == 3
    assert "left out: 3 too long" in club.run("train", "old", *TRAIN[:3], "--steps", 1, "--context", 180, "--detach")

    assert net.moderate(unused, "delete")["datasets"] == []
    assert f"community-v1 ({manifest.id[:12]})" in net.moderate(documents[pool.id], "delete")["datasets"]
    shown = club.run("train", "old", *TRAIN[:3], "--steps", 1, "--detach")
    assert "passages were removed or changed: 1\nfreezing dataset community-v2: 2 approved" in shown
    (first, _), _ = asyncio.run(training_rows(club, "community-v2"))
    assert with_passages("Fee?", {2: fee}) in tokenizer.decode(first.tokens)
    assert "removed or changed: 1" in club.run("data", "export", "community", tmp_path / "export")
    exported = (tmp_path / "export" / "messages" / "train.jsonl").read_text().splitlines()
    assert [json.loads(line)["messages"][0]["content"] for line in exported] == [with_passages("Fee?", {2: fee}), "Hm?"]
    assert [json.loads(line)["messages"][0]["has_passages"] for line in exported] == [True, False]


@pytest.mark.parametrize("instructions", ["Be brief.", "x" * 900], ids=["short", "longer than half the context"])
def test_a_written_example_is_trained_with_the_prompt_of_its_chat(club, instructions):
    club.run("charter", "propose", "--instructions", instructions)
    club.run("model", "promote", "old")
    club.add_ana()
    written = example("When does the pool open?", "At 7.")
    greedy = {"model": "current", "max_tokens": 4, "temperature": 0}
    served = club.call(
        "v1/chat/completions", **greedy, messages=written["prompt"], community_prompt=True, logprobs=True
    )
    assert ("setting" in served) == (instructions == "Be brief.")
    assert "no example is approved" in club.run("plan", "old", *TRAIN[:3], code=1)
    club.call("api/v1/submissions", examples=[written])
    assert "1 example" in club.run("plan", "old", *TRAIN[:3])
    assert "learning rate 0.0005," in club.run("train", "old", *TRAIN[:3], "--steps", 1, "--detach")

    (trained,) = asyncio.run(training_rows(club, "community-v1"))[0]
    ((asked, _),) = trained.answers()
    assert asked == served["usage"]["prompt_tokens"]
    (again,) = club.call("v1/completions", **greedy, prompt=trained.tokens[:asked], logprobs=0)["choices"]
    logprobs = [one["logprob"] for one in served["choices"][0]["logprobs"]["content"]]
    assert again["logprobs"]["token_logprobs"] == pytest.approx(logprobs, abs=1e-6)

    club.call("api/v1/submissions", examples=[example(f"Is {number} there?") for number in range(20)])
    club.run("train", "old", *TRAIN[:3], "--steps", 1, "--detach")
    (evaluated,) = club.net.evaluate("old", "community", precision="")
    assert evaluated.examples > 0
