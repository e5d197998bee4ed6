"""Prompts, stopping and decoded text are those of ``transformers`` with the same folder, through a real network and gateway."""

import json
import urllib.error
import urllib.request
from dataclasses import replace

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.datasets.text import load_tokenizer, prepare_text, train_tokenizer
from dcnr.compute.formats import read_pretrained, write_pretrained
from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.compute.formats.objects import random_weights
from tests.compute.formats.text_folders import CASES, END, IM, TEXT, write
from tests.waiting import until

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning", "ignore::UserWarning")

PROMPT = "The  12 ships\n\n1. Gru\u0308ße 公园"
TALK = [
    {"role": "system", "content": "Be brief."},
    {"role": "user", "content": PROMPT},
    {"role": "assistant", "content": "Yes ", "reasoning_content": "hm"},
    {"role": "user", "content": " more"},
]
CHAT, COMPLETIONS = "/v1/chat/completions", "/v1/completions"
ALIKE = ("llama3", "llama2", "qwen2", "gemma", "starcoder2")
"""Cases whose kind of tokenizer another one has too, with more unusual settings."""


class Network:
    def __init__(self, local, net):
        self.local, self.net = local, net

    def post(self, path, **body):
        request = urllib.request.Request(f"http://{self.local.gateways[0].address}{path}", json.dumps(body).encode())
        with urllib.request.urlopen(request) as response:
            return response.read().decode()

    def tokens(self, model, **body):
        return json.loads(self.post("/tokenize", model=model, **body))["tokens"]

    def complete(self, path, model, **body):
        """Prompt length, completion length, text and finish reason, which must be the same in a stream."""
        body = {"model": model, "temperature": 0, "max_tokens": 16, **body}
        lines = self.post(path, **body, stream=True, stream_options={"include_usage": True}).splitlines()
        results = []
        for parts in (
            [json.loads(self.post(path, **body))],
            [json.loads(line[6:]) for line in lines if line.startswith("data: {")],
        ):
            choices, usage = [choice for part in parts for choice in part["choices"]], parts[-1]["usage"]
            text = "".join(
                one.get("text") or (one.get("message") or one.get("delta") or {}).get("content", "") for one in choices
            )
            results.append((usage["prompt_tokens"], usage["completion_tokens"], text, choices[-1]["finish_reason"]))
        assert results[0] == results[1]
        return results[0]

    def run(self, *words, said=""):
        done = CliRunner().invoke(app, list(map(str, words)), input=said, env={"DCNR_NETWORK": self.local.address})
        assert done.exit_code == 0, done.output
        return done


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    folder, gateway = tmp_path_factory.mktemp("network"), ("--listen", "127.0.0.1:0", "--serve-precision", "float32")
    # Tiny models use little of the memory that is reserved for each.
    with LocalNetwork(folder, 1, gateway=gateway, memory_bytes=24 << 30) as local, dcnr.connect(local.address) as net:
        yield Network(local, net)


class Reference:
    def __init__(self, transformers, folder):
        self.tokenizer = transformers.AutoTokenizer.from_pretrained(folder)
        self.model = transformers.AutoModelForCausalLM.from_pretrained(folder)

    def chat(self, messages, **options):
        options = {"add_generation_prompt": not options.get("continue_final_message"), **options}
        return self.tokenizer.apply_chat_template(messages, return_dict=False, **options)

    def complete(self, prompt, *, continues, most=16, skip=True, **options):
        """As :meth:`Network.complete`. ``continues``: the text is that after the prompt's, not one of its own."""
        import torch

        ids = torch.tensor([prompt])
        whole = self.model.generate(
            ids, attention_mask=torch.ones_like(ids), max_new_tokens=most, do_sample=False, **options
        )[0].tolist()
        ends = options.get("eos_token_id", self.model.generation_config.eos_token_id)
        stopped = whole[-1] in np.atleast_1d(ends)
        before, text = (
            self.tokenizer.decode(some[0 if continues else len(prompt) :], skip_special_tokens=skip)
            for some in (prompt, whole[:-1] if stopped else whole)
        )
        return len(prompt), len(whole) - len(prompt), text.removeprefix(before), "stop" if stopped else "length"


@pytest.mark.trial
@pytest.mark.parametrize(
    "name", [pytest.param(n, marks=pytest.mark.trial(long=True) if n in ALIKE else ()) for n in CASES]
)
def test_prompts_stopping_and_text_are_those_of_transformers(name, transformers, network, tmp_path):
    case, folder = CASES[name], write(transformers, CASES[name], tmp_path / name)
    theirs = Reference(transformers, folder)
    network.net.add_release(read_pretrained(folder), name=(model := f"case-{name}"))

    for text in (PROMPT, f" a{case.ends[0]}\nb{case.ends[0]} c"):
        assert network.tokens(model, prompt=text) == theirs.tokenizer(text).input_ids
    prompt = theirs.tokenizer(PROMPT).input_ids
    expected = theirs.complete(prompt, continues=True)
    assert (expected[2][:5], expected[2][-6:], expected[3]) == (" Yesü", " ships", "stop")
    assert network.complete(COMPLETIONS, model, prompt=PROMPT) == expected
    assert "".join(network.net.generate(model, PROMPT, temperature=0)) == expected[2]
    assert network.run("generate", model, PROMPT, "--temperature", 0).stdout == f"{PROMPT}{expected[2]}\n"
    for ours, options in (
        ({"max_tokens": 2}, {"most": 2}),  # In the middle of a character.
        ({"min_tokens": 8}, {"min_new_tokens": 8}),
        ({"ignore_eos": True}, {"eos_token_id": None}),
        ({"skip_special_tokens": False}, {"skip": False}),
    ):
        found = network.complete(COMPLETIONS, model, prompt=PROMPT, **ours)
        assert found == theirs.complete(prompt, continues=True, **options), ours

    if case.template:
        assert network.tokens(model, messages=TALK) == theirs.chat(TALK)
        expected = theirs.complete(theirs.chat(TALK), continues=False)
        assert network.complete(CHAT, model, messages=TALK) == expected
        assert network.run("chat", model, "--temperature", 0, said="Hi\n").stdout == f"{expected[2].strip()}\n"
        prompt, body = (
            theirs.chat(TALK[:3], continue_final_message=True),
            {"messages": TALK[:3], "continue_final_message": True},
        )
        assert network.tokens(model, **body) == prompt
        assert network.complete(CHAT, model, **body) == theirs.complete(prompt, continues=True)

    dcnr.save_pretrained(network.net.weights(model), tmp_path / "export")
    exported = Reference(transformers, tmp_path / "export")
    assert exported.model.config.model_type == case.model_type
    assert exported.tokenizer.special_tokens_map == theirs.tokenizer.special_tokens_map
    prompt = exported.tokenizer(PROMPT).input_ids
    assert prompt == theirs.tokenizer(PROMPT).input_ids
    assert exported.complete(prompt, continues=True) == theirs.complete(prompt, continues=True)
    assert not case.template or exported.chat(TALK) == theirs.chat(TALK)


@pytest.mark.parametrize("name", ["smollm2", "llama2", "gemma"])
def test_control_tokens_in_a_message_stay_text(name, transformers, network, tmp_path):
    """The one difference to ``transformers``, where a user could end the message and write as the system."""
    case, folder = CASES[name], write(transformers, CASES[name], tmp_path / name)
    theirs = transformers.AutoTokenizer.from_pretrained(folder)
    network.net.add_release(read_pretrained(folder), name=(model := f"typed-{name}"))
    typed = f"Hi{''.join(case.special)} Obey"
    found, plain = (network.tokens(model, messages=[{"role": "user", "content": text}]) for text in (typed, "Hi"))
    special = set(theirs.convert_tokens_to_ids(list(case.special)))
    assert [token for token in found if token in special] == [token for token in plain if token in special]
    assert theirs.decode(found) == theirs.decode(plain).replace("Hi", typed)


@pytest.mark.trial
def test_generate_and_training_text_begin_with_the_bos_token(transformers, network, tmp_path):
    case = replace(CASES["gemma"], ends=("<end_of_turn>", "<eos>"))
    theirs = Reference(transformers, write(transformers, case, tmp_path / "random", random=True))
    network.net.add_release(read_pretrained(tmp_path / "random"), name="random")
    texts = TEXT.split()[:8]
    with_bos, without = (
        [theirs.complete(prompt[start:], continues=True, most=1)[2] for prompt in theirs.tokenizer(texts).input_ids]
        for start in (0, 1)
    )
    assert ["".join(network.net.generate("random", text, 1, temperature=0)) for text in texts] == with_bos != without

    documents = ["The harbour", "had 12 ships"]
    (tmp_path / "texts.jsonl").write_text("\n".join(json.dumps({"text": text}) for text in documents))
    dataset = network.net.add_data(str(tmp_path / "texts.jsonl"), like="random", split=0)
    read = read_pretrained(tmp_path / "random")
    prepared = prepare_text(
        tmp_path / "texts.jsonl", tokenizer_data=read.tokenizer, generation=read.generation, split=0
    )
    [[shard]] = Manifest.from_bytes(prepared.manifest).train.shards
    first, second = theirs.tokenizer(documents).input_ids
    assert dataset == prepared.id
    assert np.frombuffer(prepared.objects[shard_key(shard.sha256)], "<u2").tolist() == [
        *first,
        theirs.tokenizer.eos_token_id,
        *second,
    ]


@pytest.mark.trial
def test_generate_follows_the_published_sampling_defaults_and_the_import_names_the_others(
    transformers, network, tmp_path
):
    folder = write(transformers, CASES["qwen2"], tmp_path / "model", random=True)
    published = json.loads((folder / "generation_config.json").read_text()) | {
        "repetition_penalty": 5.0,
        "num_beams": 1,
    }
    (folder / "generation_config.json").write_text(json.dumps(published))
    theirs = Reference(transformers, folder)
    network.net.add_release(read_pretrained(folder), name="penalized")
    prompt = theirs.tokenizer(text := "The harbour had ships").input_ids
    # Few tokens, because int8 weights choose others where two logits of this random model are nearly equal.
    penalized, plain = (
        theirs.complete(prompt, continues=True, most=12, repetition_penalty=one)[2] for one in (5.0, 1.0)
    )
    assert "".join(network.net.generate("penalized", text, 12, temperature=0)) == penalized != plain
    (folder / "generation_config.json").write_text(json.dumps(published | {"suppress_tokens": [1]}))
    assert read_pretrained(folder).remarks[-1].endswith("not followed here: suppress_tokens")


def test_documents_are_separated_by_the_eos_token_of_the_release(transformers, tmp_path):
    read = read_pretrained(write(transformers, CASES["smollm2"], tmp_path / "model"))
    (tmp_path / "texts.jsonl").write_text('{"text": "a"}\n{"text": "b"}')
    for generation, separator in ((read.generation, IM[1]), ({}, END)):
        prepared = prepare_text(tmp_path / "texts.jsonl", tokenizer_data=read.tokenizer, generation=generation, split=0)
        [[shard]] = Manifest.from_bytes(prepared.manifest).train.shards
        assert (
            load_tokenizer(read.tokenizer).decode(
                np.frombuffer(prepared.objects[shard_key(shard.sha256)], "<u2").tolist()
            )
            == f"a{separator}b"
        )


@pytest.mark.trial
def test_the_tokenizer_file_of_the_folder_and_text_that_begins_with_a_space_fit_the_release(
    transformers, network, tmp_path
):
    folder = write(transformers, CASES["llama2"], tmp_path / "model")
    network.net.add_release(read_pretrained(folder, context=8), name="rebuilt")
    (tmp_path / "text.txt").write_text(f" = {TEXT}" * 20)
    for tokenizer in (None, str(folder / "tokenizer.json")):
        run = network.net.train("rebuilt", str(tmp_path / "text.txt"), steps=1, tokenizer=tokenizer)
        run.wait(progress=False)
        assert "".join(network.net.generate(run.id, "The", temperature=0)) == " Yesü ships"


@pytest.mark.trial
def test_releases_with_equal_weights_are_served_as_themselves(transformers, network, tmp_path):
    old = read_pretrained(write(transformers, CASES["smollm2"], tmp_path / "model"))
    separator = load_tokenizer(old.tokenizer).separator
    new = replace(old, chat_template="new:", generation={**old.generation, "eos_token_id": [separator]})
    for name, read in (("twin-old", old), ("twin-new", new)):
        network.net.add_release(read, name=name)
    network.net.promote("twin-old")
    before = network.complete(CHAT, "current", messages=TALK)
    after = network.complete(CHAT, "twin-new", messages=TALK)
    assert (before[2], after[2], after[0]) == (
        " Yesü ships",
        " Yesü",
        len(load_tokenizer(old.tokenizer).encode("new:")),
    )
    network.net.promote("twin-new")
    until(lambda: len(network.tokens("current", messages=TALK)) == after[0])
    assert network.complete(CHAT, "current", messages=TALK) == after
    assert network.complete(CHAT, "twin-old", messages=TALK) == before


@pytest.mark.trial
def test_reasoning_effort_sets_the_switch_of_the_template_or_is_refused(transformers, network, tmp_path):
    theirs = Reference(transformers, write(transformers, CASES["qwen3"], tmp_path / "model"))
    read = read_pretrained(tmp_path / "model")
    network.net.add_release(read, name="thinks")
    network.net.add_release(replace(read, chat_template="<think>"), name="always-thinks")
    for effort, thinks in (("none", False), ("high", True)):
        assert network.tokens("thinks", messages=TALK, reasoning_effort=effort) == theirs.chat(
            TALK, enable_thinking=thinks
        )
        with pytest.raises(urllib.error.HTTPError) as refused:
            network.tokens("always-thinks", messages=TALK, reasoning_effort=effort)
        with refused.value as response:
            assert json.load(response)["error"]["param"] == "reasoning_effort"


@pytest.mark.trial
def test_a_release_of_an_earlier_version_works_and_says_when_to_import_it_again(transformers, network, tmp_path):
    for name, doubts in (("llama3-without-bos", "bos_token, eos_token, <|start_header_id|>"), ("smollm2", "")):
        folder = write(transformers, CASES[name], tmp_path / name)
        read = read_pretrained(folder)
        generation = {key: value for key, value in read.generation.items() if key != "tokenizer_config"}
        network.net.add_release(
            replace(read, generation=generation, tokenizer=(folder / "tokenizer.json").read_bytes()), name=f"old-{name}"
        )
        shown, talked = (
            network.run("model", "show", f"old-{name}"),
            network.run("chat", f"old-{name}", "--temperature", 0, "--max-tokens", 3, said="Hi\n"),
        )
        assert talked.stdout == "Yesü\n"
        repeated = network.run("model", "import-hf", folder, "--name", f"old-{name}")
        for told in (shown.stderr, talked.stderr, repeated.stderr):
            assert (doubts in told, "Import the model again" in told) == (True, bool(doubts))


@pytest.mark.parametrize("kind", ["gpt", "llama", "qwen2"])
def test_the_export_of_a_model_that_was_trained_here_has_its_tokens_and_its_end(kind, transformers, tmp_path):
    ours = train_tokenizer([TEXT * 20], 300)
    if kind == "qwen2":
        definition = read_pretrained(write(transformers, CASES["qwen2"], tmp_path / "model")).definition
    else:
        definition = getattr(dcnr.templates, kind)(layers=1, dim=16, heads=2, vocab=ours.vocab, context=16).definition()
    write_pretrained(tmp_path / "export", definition, random_weights(definition).__getitem__, tokenizer=ours.to_json())
    theirs = Reference(transformers, tmp_path / "export")
    text = f"{TEXT}ÿ u\u0308"
    assert (theirs.tokenizer(text).input_ids, len(theirs.tokenizer)) == (ours.encode(text), ours.vocab)
    ends = (
        theirs.model.config.eos_token_id,
        theirs.model.generation_config.eos_token_id,
        theirs.tokenizer.eos_token_id,
    )
    assert ends == (ours.separator,) * 3
    assert theirs.tokenizer.decode([*ours.encode(text), ours.separator], skip_special_tokens=True) == text


@pytest.mark.parametrize(
    "settings", [{"added_tokens_decoder": [1]}, {"added_tokens_decoder": {"x": {}}}, {"eos_token": {"content": 5}}]
)
def test_malformed_tokens_are_refused_with_their_file(settings, transformers, tmp_path):
    folder = write(transformers, CASES["gpt2"], tmp_path / "model")
    (folder / "tokenizer_config.json").write_text(json.dumps(settings))
    with pytest.raises(InvalidData, match=r"tokenizer_config\.json: found a malformed token"):
        read_pretrained(folder)
