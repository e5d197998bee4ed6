"""Tiny folders with the tokenizers and chat templates of the supported families, whose completions are fixed in advance."""

import json
from dataclasses import dataclass, field

from tokenizers import AddedToken, Regex, Tokenizer, decoders, models, normalizers, pre_tokenizers, processors, trainers

TEXT = "Yes, the harbour had 12 ships  and more.\n\n1. The user: hello assistant model\n"
CHATML = (
    "{% for m in messages %}{{ '<|im_start|>' + m.role + '\\n' + m.content + '<|im_end|>\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|im_start|>assistant\\n' }}{% endif %}"
)
QWEN3 = (
    "{% if tools %}TOOLS{% endif %}{% for m in messages %}<|im_start|>{{ m.role }}\n"
    "{% if m.reasoning_content is string %}<think>{{ m.reasoning_content }}</think>{% endif %}{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n"
    "{% if enable_thinking is defined and enable_thinking is false %}<think>\n\n</think>\n\n{% endif %}{% endif %}"
)
LLAMA3 = (
    "{{ bos_token }}{% if tools is not none %}Environment: ipython{% endif %}{% if documents is not none %}DOCS{% endif %}"
    "{% for m in messages %}<|start_header_id|>{{ m.role }}<|end_header_id|>\n\n{{ m.content | trim }}{{ eos_token }}{% endfor %}"
    "{% if add_generation_prompt %}<|start_header_id|>assistant<|end_header_id|>\n\n{% endif %}"
)
INST = (
    "{{ bos_token }}{% for m in messages %}{% if m.role == 'assistant' %}{{ ' ' + m.content + eos_token }}"
    "{% else %}{{ '[INST] ' + m.content + ' [/INST]' }}{% endif %}{% endfor %}"
)
ZEPHYR = (
    "{% for m in messages %}\n{{ '<|' + m.role + '|>\\n' + m.content + eos_token }}\n{% endfor %}"
    "{% if add_generation_prompt %}{{ '<|assistant|>' }}{% endif %}"
)
GEMMA = (
    "{{ bos_token }}{% for m in messages %}{{ '<start_of_turn>' + ('model' if m.role == 'assistant' else 'user') + '\\n' }}"
    "{{ m.content | trim }}{{ turn_token or '<end_of_turn>' }}{{ '\\n' }}{% endfor %}"
    "{% if add_generation_prompt %}{{ '<start_of_turn>model\\n' }}{% endif %}"
)
STARCODER = (
    "{{ bos_token }}{% for m in messages %}### {{ m.role }}\n{{ m.content + eos_token }}\n\n{% endfor %}### Response\n"
)


def byte_level(split=None):
    """Byte-level BPE. ``split``: a further pre-tokenizer."""
    found = Tokenizer(models.BPE())
    found.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    # Merges across words make a difference between pre-tokenizers visible.
    found.train_from_iterator(
        [*TEXT.replace(" ", "| ").split("|"), " Yes", "  ", "\n\n"],
        trainers.BpeTrainer(vocab_size=400, initial_alphabet=alphabet, show_progress=False),
    )
    found.pre_tokenizer = pre_tokenizers.Sequence(
        [*([split] if split else []), pre_tokenizers.ByteLevel(add_prefix_space=False)]
    )
    found.decoder = decoders.ByteLevel()
    return found


def sentencepiece(prefix=True):
    """BPE with byte fallback, as converted from SentencePiece. ``prefix``: a space is put before a text."""
    trained = Tokenizer(models.BPE())
    trained.train_from_iterator(
        [f"▁{word}" for word in ("Yes", *TEXT.split())], trainers.BpeTrainer(vocab_size=200, show_progress=False)
    )
    model = json.loads(trained.to_str())["model"]
    pieces = ["<unk>", *(f"<0x{byte:02X}>" for byte in range(256)), *model["vocab"]]
    ids, merges = {piece: n for n, piece in enumerate(pieces)}, list(map(tuple, model["merges"]))
    found = Tokenizer(models.BPE(ids, merges, unk_token="<unk>", fuse_unk=True, byte_fallback=True))
    found.normalizer = normalizers.Sequence([*[normalizers.Prepend("▁")] * prefix, normalizers.Replace(" ", "▁")])
    steps = [
        decoders.Replace("▁", " "),
        decoders.ByteFallback(),
        decoders.Fuse(),
        *[decoders.Strip(" ", 1, 0)] * prefix,
    ]
    found.decoder = decoders.Sequence(steps)
    return found


@dataclass(kw_only=True)
class Case:
    """A folder. Its model says " Yes", "ü" in two tokens, ``inside``, " ships", and the last one of ``ends``."""

    model_type: str
    tokenizer: Tokenizer
    special: tuple
    """Special tokens of tokenizer.json."""
    ends: tuple
    """Of generation_config.json."""
    inside: tuple
    template: str = ""
    bos: str = ""
    """What tokenizer.json puts before a text."""
    added: tuple = ()
    """Its added tokens that are not special."""
    listed: tuple = ()
    """Special tokens that only added_tokens_decoder has."""
    settings: dict = field(default_factory=dict)
    """Of tokenizer_config.json."""
    old_map: dict = field(default_factory=dict)
    """special_tokens_map.json."""


END = "<|endoftext|>"
IM = ("<|im_start|>", "<|im_end|>")
SP = ("<unk>", "<s>", "</s>")
HEADERS = ("<|begin_of_text|>", "<|end_of_text|>", "<|start_header_id|>", "<|end_header_id|>", "<|eot_id|>")
TURNS = ("<unk>", "<pad>", "<eos>", "<bos>", "<mask>", "<start_of_turn>", "<end_of_turn>")
CASES = {
    "gpt2": Case(model_type="gpt2", tokenizer=byte_level(), special=(END,), ends=(END,), inside=()),
    "smollm2": Case(
        model_type="llama", tokenizer=byte_level(pre_tokenizers.Digits(True)), special=(END, *IM), ends=IM[1:], inside=(END,), template=CHATML,
        settings={"tokenizer_class": "GPT2Tokenizer", "bos_token": IM[0], "eos_token": IM[1], "additional_special_tokens": IM},
    ),
    "llama3": Case(
        model_type="llama", tokenizer=byte_level(pre_tokenizers.Split(Regex(r"\p{N}{1,3}"), "isolated")), special=HEADERS,
        ends=(HEADERS[1], HEADERS[4]), inside=(HEADERS[2],), template=LLAMA3, bos=HEADERS[0],
        settings={"tokenizer_class": "PreTrainedTokenizerFast", "bos_token": HEADERS[0], "eos_token": HEADERS[4]},
    ),
    "llama3-without-bos": Case(
        model_type="llama", tokenizer=byte_level(), special=HEADERS[:2], listed=HEADERS[2:], ends=HEADERS[4:], inside=HEADERS[1:2],
        template=LLAMA3,
        settings={
            "tokenizer_class": "LlamaTokenizerFast", "add_bos_token": True, "eos_token": HEADERS[4],
            "bos_token": {"__type": "AddedToken", "content": HEADERS[0], "normalized": True},
        },
    ),
    "llama2": Case(
        model_type="llama", tokenizer=sentencepiece(), special=SP, ends=SP[2:], inside=SP[:1], template=ZEPHYR, bos="<s>",
        settings={"tokenizer_class": "LlamaTokenizer", "legacy": False},
    ),
    "llama2-legacy": Case(
        model_type="llama", tokenizer=sentencepiece(), special=SP, listed=IM, ends=IM[1:], inside=SP[2:], template=CHATML, bos="<s>",
        settings={"tokenizer_class": "LlamaTokenizer", "legacy": True, "eos_token": IM[1]},
    ),
    "mistral": Case(
        model_type="mistral", tokenizer=sentencepiece(), special=SP, ends=SP[2:], inside=(), template=INST, bos="<s>",
        settings={"tokenizer_class": "LlamaTokenizer"}, old_map={"bos_token": {"content": "<s>"}, "eos_token": "</s>"},
    ),
    "qwen2": Case(
        model_type="qwen2", tokenizer=byte_level(), special=(END, *IM), ends=(END, IM[1]), inside=(), template=CHATML,
        settings={"tokenizer_class": "Qwen2Tokenizer", "bos_token": None, "eos_token": IM[1]},
    ),
    "qwen3": Case(
        model_type="qwen3", tokenizer=byte_level(), special=(END, *IM), added=("<think>", "</think>"), ends=(IM[1], END),
        inside=("</think>",), template=QWEN3, settings={"tokenizer_class": "Qwen2Tokenizer", "eos_token": IM[1]},
    ),
    "gemma": Case(
        model_type="gemma", tokenizer=sentencepiece(prefix=False), special=TURNS, ends=("<eos>", "<end_of_turn>"), inside=("<pad>",),
        template=GEMMA, bos="<bos>",
    ),
    "gemma3": Case(
        model_type="gemma3_text", tokenizer=sentencepiece(prefix=False), special=TURNS, added=("▁▁",), ends=("<end_of_turn>",),
        inside=("▁▁", "<mask>"), template=GEMMA, bos="<bos>",
        settings={"tokenizer_class": "GemmaTokenizer", "extra_special_tokens": {"turn_token": "<end_of_turn>"}},
    ),
    "starcoder2": Case(model_type="starcoder2", tokenizer=byte_level(), special=(END,), ends=(END,), inside=(), template=STARCODER),
}  # fmt: skip


def write(transformers, case, folder, *, random=False):
    """Create the folder. ``random``: the model has random weights, so that its completions depend on the whole prompt."""
    import torch

    tokenizer = Tokenizer.from_str(case.tokenizer.to_str())
    tokenizer.add_special_tokens(list(case.special))
    tokenizer.add_tokens([AddedToken(name, normalized=False) for name in case.added])
    if case.bos:
        bos = [(case.bos, tokenizer.token_to_id(case.bos))]
        tokenizer.post_processor = processors.TemplateProcessing(single=f"{case.bos} $A", special_tokens=bos)
    folder.mkdir(parents=True)
    tokenizer.save(str(folder / "tokenizer.json"))
    tokenizer.add_special_tokens(list(case.listed))
    ids = tokenizer.get_vocab()
    settings = case.settings | ({"chat_template": case.template} if case.template else {})
    if case.old_map:
        (folder / "special_tokens_map.json").write_text(json.dumps(case.old_map))
    else:
        tokens = tokenizer.get_added_tokens_decoder()
        settings["added_tokens_decoder"] = {number: token.__getstate__() for number, token in tokens.items()}
    (folder / "tokenizer_config.json").write_text(json.dumps(settings))

    sizes = {"hidden_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2, "max_position_embeddings": 256}
    if case.model_type != "gpt2":
        sizes |= {"intermediate_size": 32, "num_key_value_heads": 2, "head_dim": 16}
    if case.model_type == "mistral":
        sizes["sliding_window"] = 64
    config = transformers.AutoConfig.for_model(
        case.model_type, vocab_size=len(ids), tie_word_embeddings=False, initializer_range=0.3, **sizes,
        bos_token_id=None, pad_token_id=None, eos_token_id=[ids[name] for name in case.ends],
    )  # fmt: skip
    torch.manual_seed(0)
    model = transformers.AutoModelForCausalLM.from_config(config)
    if not random:
        names = ("ĠYes", "Ã", "¼", "Ġships") if "Ġ" in ids else ("▁Yes", "<0xC3>", "<0xBC>", "▁ships")
        chain = [ids[name] for name in (*names[:3], *case.inside, names[3], case.ends[-1])]
        with torch.no_grad():
            for name, parameter in model.named_parameters():
                if "norm" not in name and "ln_" not in name:
                    parameter.zero_()
            embedding, head = model.get_input_embeddings().weight, model.get_output_embeddings().weight
            embedding[:, 0] = 1
            for place, token in enumerate(chain, 1):
                embedding[token] = torch.eye(32)[place % len(chain)]
                head[token, place - 1] = 1
            head[chain[0], len(chain) - 1] = 0.5  # In place of a suppressed end.
    model.save_pretrained(folder)
    return folder
