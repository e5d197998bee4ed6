"""What Ollama's files lack: the defaults of their tokenizers, and their chat templates."""

import json
import shlex
import shutil

import pytest
from gguf import TokenType

import dcnr
from dcnr.client.template_sources import given_template
from dcnr.compute.completions.sandboxes.rendering import render
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.datasets.text.tokenizer import load_tokenizer
from dcnr.compute.formats.gguf.importing import read_gguf
from dcnr.compute.formats.gguf.sources import on_disk
from dcnr.compute.formats.gguf.tokenizer_table import BYTES
from dcnr.compute.formats.sources import locate, resolved
from dcnr.compute.inference.chat.output import reasoning_markers
from dcnr.compute.inference.chat.templates import no_template_warning
from dcnr.errors import UsageError
from tests import hub_server
from tests.compute.formats.gguf_files import add_to_ollama, exported, rewritten
from tests.compute.formats.test_gguf_families import tiny
from tests.compute.formats.test_gguf_tokenizer import keys
from tests.compute.formats.text_folders import CHATML

IM, LLAMA3 = "<|im_start|> <|im_end|>", "<|start_header_id|> <|end_header_id|> <|eot_id|>"
GEMMA, GEMMA4 = "<start_of_turn> <end_of_turn>", "<|turn> <turn|> <|think|> <|channel> <channel|>"
MESSAGES = [
    {"role": role, "content": text}
    for role, text in (("system", "S"), ("user", "Q"), ("assistant", "A"), ("user", "R"))
]


@pytest.fixture(scope="module")
def llama(tmp_path_factory):
    return exported(tmp_path_factory.mktemp("llama"))


def with_tokens(file, folder, special, eos="<eos>", metadata=None):
    """Returns a copy without a chat template, with a SentencePiece vocabulary as Ollama's converter writes it."""
    control = ["<unk>", "<bos>", "<eos>", *special.split()]
    words = dict.fromkeys(control, TokenType.CONTROL) | dict.fromkeys(sorted(BYTES), TokenType.BYTE)
    words |= dict.fromkeys(("▁", "a", "▁a"), TokenType.NORMAL)
    changes = keys(model="llama", pre="default", tokens=list(words), token_type=list(map(int, words.values())))
    changes |= keys(bos_token_id=1, eos_token_id=control.index(eos), add_bos_token=True, merges=["▁ a"])
    changes |= keys(**dict.fromkeys(("add_space_prefix", "eot_token_id", "eom_token_id", "eos_token_ids")))
    return rewritten(file, folder / "bare.gguf", changes | {"tokenizer.chat_template": None} | (metadata or {}))


def conversation(model, messages=MESSAGES, **variables):
    """Returns the prompt of a conversation, and the tokens that end its answer."""
    chat = ChatFormat(tokenizer=load_tokenizer(model.tokenizer), release=model)
    inputs = {**chat.named, "messages": messages, "add_generation_prompt": True, **variables}
    return render(chat.chat_template, inputs, 1000)["text"], {chat.tokenizer.added[end] for end in chat.ends}


# --- tokenizers --------------------------------------------------------------------------------------------


def tokens_after_bos(file):
    return len(load_tokenizer(dcnr.pretrained(file).tokenizer).encode_prompt("<bos>b", begins=False)) - 1


@pytest.mark.trial
def test_only_gemma_gets_no_space_after_special_tokens_by_default(llama, tmp_path):
    gemma3 = exported(tmp_path, "gemma3_text", num_hidden_layers=6, sliding_window=5)
    assert tokens_after_bos(with_tokens(gemma3, tmp_path, GEMMA)) == 1
    assert tokens_after_bos(with_tokens(gemma3, tmp_path, GEMMA, metadata=keys(add_space_prefix=True))) == 2
    assert tokens_after_bos(with_tokens(llama, tmp_path, GEMMA)) == 2


def test_a_qwen_without_a_pre_tokenizer_has_its_own(tmp_path):
    file = exported(tmp_path, "qwen3")
    named, default = (rewritten(file, tmp_path / f"{pre}.gguf", keys(pre=pre)) for pre in ("qwen2", "default"))
    assert dcnr.pretrained(default).tokenizer == dcnr.pretrained(named).tokenizer


@pytest.mark.trial
def test_a_migrated_gemma_3_1b_is_the_same_model_as_before(tmp_path):
    file = exported(tmp_path, "gemma3_text", num_hidden_layers=26, sliding_window=5)
    cap = {"gemma3.final_logit_softcapping": 30.0}
    before = dcnr.pretrained(with_tokens(file, tmp_path, GEMMA, metadata=cap | {"gemma3.rope.local.freq_base": 1e4}))
    refusing = {"tokenizer.chat_template": "{{ raise_exception('System role not supported') }}"}
    after = dcnr.pretrained(with_tokens(file, tmp_path, GEMMA, metadata=cap | refusing))
    assert (after.definition, after.tokenizer) == (before.definition, before.tokenizer)
    assert conversation(after) == conversation(before)


# --- usual templates ---------------------------------------------------------------------------------------


def turns(form, answer="assistant"):
    return "".join(form.format(one["role"].replace("assistant", answer), one["content"]) for one in MESSAGES)


CHATML_PROMPT = turns("<|im_start|>{}\n{}<|im_end|>\n") + "<|im_start|>assistant\n"
LLAMA3_PROMPT = turns("<|start_header_id|>{}<|end_header_id|>\n\n{}<|eot_id|>")
LLAMA3_PROMPT += "<|start_header_id|>assistant<|end_header_id|>\n\n"
GEMMA4_PROMPT = turns("<|turn>{}\n{}<turn|>\n", "model") + "<|turn>model\n"
FORMATS = {
    IM: (CHATML_PROMPT, "<|im_end|>"),
    LLAMA3: (LLAMA3_PROMPT, "<|eot_id|>"),
    GEMMA: (
        "<start_of_turn>user\nS\n\nQ<end_of_turn>\n<start_of_turn>model\nA<end_of_turn>\n"
        "<start_of_turn>user\nR<end_of_turn>\n<start_of_turn>model\n",
        "<end_of_turn>",
    ),
    "[INST] [/INST] </s>": ("[INST]S\n\nQ[/INST]A</s>[INST]R[/INST]", "</s>"),
    "[INST] [/INST] </s> [SYSTEM_PROMPT]": (
        "[SYSTEM_PROMPT]S[/SYSTEM_PROMPT][INST]Q[/INST]A</s>[INST]R[/INST]",
        "</s>",
    ),
    "<|start_of_role|> <|end_of_role|> <|end_of_text|>": (
        turns("<|start_of_role|>{}<|end_of_role|>{}<|end_of_text|>\n") + "<|start_of_role|>assistant<|end_of_role|>",
        "<|end_of_text|>",
    ),
}


@pytest.mark.parametrize("special", FORMATS)
def test_the_special_tokens_identify_the_template(special, llama, tmp_path):
    model, (expected, end) = dcnr.pretrained(with_tokens(llama, tmp_path, special)), FORMATS[special]
    assert conversation(model) == (f"<bos>{expected}", {"<eos>", end})
    assert "`none` if this is a base model" in model.remarks[0]


@pytest.mark.trial
@pytest.mark.parametrize(
    ("name", "no_reasoning"), [("gemma4-e2b", ""), ("gemma4-12b", "<|channel>thought\n<channel|>")]
)
def test_ollamas_gemma_4_gets_the_template_of_its_size(name, no_reasoning, tmp_path):
    file = with_tokens(tiny(name).save(tmp_path), tmp_path, GEMMA4, metadata=keys(add_bos_token=False))
    model = dcnr.pretrained(file)
    assert conversation(model) == (f"<bos>{GEMMA4_PROMPT}{no_reasoning}", {"<eos>", "<turn|>"})
    assert conversation(model, enable_thinking=True)[0] == "<bos>" + GEMMA4_PROMPT.replace("\nS", "\n<|think|>\nS")
    alone = conversation(model, MESSAGES[1:2], enable_thinking=True)[0]
    assert alone == "<bos><|turn>system\n<|think|>\n<turn|>\n<|turn>user\nQ<turn|>\n<|turn>model\n"
    assert reasoning_markers(model.chat_template, alone) == ("<|channel>thought", "<channel|>")


@pytest.mark.parametrize(("name", "opening"), [("qwen3-moe", ""), ("qwen3.5", "<think>\n")])
def test_the_usual_template_of_qwen_switches_thinking(name, opening, tmp_path):
    model = dcnr.pretrained(with_tokens(tiny(name).save(tmp_path), tmp_path, f"{IM} <think> </think>"))
    assert conversation(model)[0] == f"<bos>{CHATML_PROMPT}{opening}"
    assert conversation(model, enable_thinking=False)[0] == f"<bos>{CHATML_PROMPT}<think>\n\n</think>\n\n"


@pytest.mark.parametrize(
    ("eos", "modelfile", "prompt", "remark"),
    [
        ("<|eot_id|>", "<|im_start|>user\n{{ .Prompt }}<|im_end|>", CHATML_PROMPT, "which its Modelfile uses"),
        ("<|eot_id|>", "{{ .Prompt }}", LLAMA3_PROMPT, "which its special tokens suggest"),
        ("<|eot_id|>", "### Instruction: {{ .Prompt }}", "", "Go template of its Modelfile cannot be imported"),
        ("<eos>", None, "", "the file has no chat template. Unless"),
    ],
)
def test_the_modelfile_or_the_eos_token_decides_among_formats(
    eos, modelfile, prompt, remark, llama, tmp_path, monkeypatch
):
    monkeypatch.setenv("OLLAMA_MODELS", str(tmp_path))
    file = with_tokens(llama, tmp_path, f"{IM} {LLAMA3}", eos)
    add_to_ollama(tmp_path, "registry.ollama.ai/library/club/latest", file, template=modelfile)
    model = dcnr.pretrained("club")
    assert conversation(model)[0].removeprefix("<bos>") == prompt
    assert remark in model.remarks[0]


# --- given templates ---------------------------------------------------------------------------------------

OWN = "Grüße\n{{ messages[0].content }}\n"
NO_NETWORK = None
SAVED = {
    "own.jinja": OWN.encode(),
    "notepad.txt": OWN.replace("\n", "\r\n").encode("utf-8-sig"),
    "powershell": OWN.replace("\n", "\r\n").encode("utf-16"),
    "tokenizer_config.json": json.dumps({"chat_template": OWN}, indent=1).encode("utf-8-sig"),
    "redirected.json": json.dumps({"chat_template": OWN}).encode("utf-16"),
    "quoted.txt": json.dumps(OWN).encode(),
    "line.txt": f'  "chat_template": {json.dumps(OWN)},\r\n'.encode("utf-16"),
    "named.json": json.dumps({"chat_template": [{"name": "default", "template": OWN}]}).encode(),
}
REFUSED = {
    "a Go template": b'FROM x\nTEMPLATE """{{- range .Messages }}{{ .Content }}{{ end }}"""',
    "a Go template, as": b"<|im_start|>user\n{{ .Prompt }}<|im_end|>",
    "no chat template": b'{"bos_token": "<s>"}',
    "text that leaves out the messages": b"# A README",
    "a web page": f"<!DOCTYPE html><html><pre>{OWN}</pre></html>".encode(),
    "text in quotes that is not one": f'"chat_template": {json.dumps(OWN)},\n"eos_token": "</s>",'.encode(),
    ".n in place of line breaks": json.dumps(OWN)[1:-1].encode(),
    "an error": b"{% for message in messages %}",
    "bytes that are not UTF-8": "Größe".encode() + b"\x81",
}


@pytest.mark.parametrize("name", SAVED)
def test_a_template_is_read_as_people_save_it(name, tmp_path):
    (tmp_path / name).write_bytes(SAVED[name])
    assert given_template(str(tmp_path / name), NO_NETWORK) == OWN


@pytest.mark.parametrize("found", REFUSED)
def test_a_file_without_a_jinja_template_is_refused(found, tmp_path):
    with pytest.raises(UsageError, match="found no such file"):
        given_template(str(tmp_path / "file"), NO_NETWORK)
    (tmp_path / "file").write_bytes(REFUSED[found])
    with pytest.raises(UsageError, match=f"found {found}.*, expected a Jinja template"):
        given_template(str(tmp_path / "file"), NO_NETWORK)


@pytest.mark.trial
def test_a_template_comes_from_another_model_without_its_weights(llama, tmp_path, monkeypatch):
    donor = rewritten(llama, tmp_path / "donor.gguf", {"tokenizer.chat_template": CHATML})
    (folder := tmp_path / "folder").mkdir()
    for name, text in {"chat_template.jinja": CHATML, "config.json": "{}", "model.safetensors": "weights"}.items():
        (folder / name).write_text(text)
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.add("somebody/donor", folder)
        for source in (donor, folder, "somebody/donor"):
            assert given_template(str(source), NO_NETWORK) == CHATML
        assert "model.safetensors" not in dict(hub.downloads)
        hub.models["somebody/bare"] = {"bare.gguf": with_tokens(llama, tmp_path, IM).read_bytes()}
        model = read_gguf(resolved(locate("somebody/bare")), chat_template=OWN).fetched()
    assert (conversation(model)[0], model.remarks) == ("<bos>Grüße\nS", ())


@pytest.mark.trial
@pytest.mark.parametrize("stored", [None, "{{ raise_exception('System role not supported') }}"])
def test_a_gguf_model_gives_the_template_of_its_import(stored, tmp_path):
    donor = with_tokens(tiny("gemma3").save(tmp_path), tmp_path, GEMMA, metadata={"tokenizer.chat_template": stored})
    model = read_gguf(on_disk(donor), chat_template=given_template(str(donor), NO_NETWORK))
    assert "<start_of_turn>" in model.chat_template == dcnr.pretrained(donor).chat_template


@pytest.mark.trial
def test_the_warning_names_a_source_that_the_import_finds(llama, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copy(llama, tmp_path / "my model").parent)
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.models["somebody/two"] = {"Q8_0/m-Q8_0.gguf": llama.read_bytes(), "m-Q4_K_M.gguf": b"other"}
        for source in (tmp_path / "my model", "somebody/two:Q8_0"):
            origin = resolved(locate(source)).origin()
            command = shlex.split(no_template_warning("m", origin).split("`")[-2])
            assert resolved(locate(command[3], only_gguf=True)).origin() == origin
    assert "import-gguf" not in no_template_warning("m", {"hub": "somebody/other"})


def test_a_template_for_another_vocabulary_is_named(llama, tmp_path):
    model = read_gguf(on_disk(with_tokens(llama, tmp_path, LLAMA3)), chat_template=CHATML)
    assert "writes <|im_end|>, which is no token of this model" in model.remarks[0]
