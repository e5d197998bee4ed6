"""LoRA adapters of the real ``peft`` compute the same here, and those that are written here compute the same there."""

import asyncio
import hashlib
import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from safetensors.numpy import save_file

import dcnr
from dcnr.client.weights import AsyncWeights
from dcnr.compute.formats import read_pretrained, write_pretrained
from dcnr.compute.formats.adapter_config import _KNOWN
from dcnr.compute.formats.adapters import read_adapter, write_adapter
from dcnr.compute.formats.families import FAMILIES, family_of
from dcnr.compute.formats.model_card import Provenance, model_card
from dcnr.compute.formats.small_files import read_licence
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.errors import InvalidData, UnknownName, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.protocol.session.release import Release, WeightsObject
from tests.compute.formats.objects import object_of, tensors_of
from tests.compute.formats.test_transformers import CASES, CONTEXT, _offline, drawn, expected, make  # noqa: F401
from tests.compute.formats.tiny_models import TINY

pytestmark = pytest.mark.filterwarnings("ignore")

BY_FAMILY = ["gpt2", "llama, tied, biases", "mistral", "ministral", "qwen2", "qwen3", "gemma", "gemma 3", "starcoder2"]
HUB = {"hub": "somebody/Small", "revision": "607a30d783dfa663caf39e06633721c8d4cfcd7e"}


def a_base(name="base", origin=HUB, sha256="0" * 64):
    weights = {"head": WeightsObject(sha256=sha256, size_bytes=1)}
    return Release(name=name, network="n", network_name="model", weights=weights, origin=origin, licence="mit")


def save_with_peft(peft, model, folder, dtype=torch.float32, **config):
    """Puts a random adapter on the model, saves it, and returns the adapted model."""
    config = {"r": 4, "lora_alpha": 6, "target_modules": "all-linear", "task_type": "CAUSAL_LM"} | config
    adapted = peft.get_peft_model(model, peft.LoraConfig(**config)).eval()
    for name, parameter in adapted.named_parameters():
        if "lora_" in name:
            parameter.data = (0.2 * torch.randn(parameter.shape)).to(dtype)
    adapted.save_pretrained(folder)
    return adapted.float()


class Imported:
    """A base model's folder and an adapter's, as the objects of an adapter release."""

    def __init__(self, base_folder, adapter_folder):
        read = read_pretrained(base_folder, context=CONTEXT)
        self.definition, self.base = read.definition, a_base(origin=HUB | read.origin)
        self.lora, fitted = read_adapter(adapter_folder).fitted(self.base, read.definition, b"")
        self.objects = dict(read.weights()) | dict(fitted.weights())

    def served(self, tokens, folder):
        """The logits of a replica in float32."""
        files = {vnode: str(folder / hashlib.sha256(data).hexdigest()) for vnode, data in self.objects.items()}
        for vnode, path in files.items():
            Path(path).write_bytes(self.objects[vnode])
        written = analyse(self.definition)
        weights = StoredWeights(rewritten(written, (*TRAINING, self.lora.rewrite)), files)
        decoder = Decoder(rewritten(written, SERVING), weights, precision="float32", slots=1)
        rows = [(0, position, int(token)) for position, token in enumerate(tokens)]
        return decoder.step(rows, logits_rows=range(len(rows)))[0]

    def export(self, folder):
        provenance = Provenance(name="tuned", lora=self.lora, base=self.base)
        write_adapter(folder, self.definition, lambda vnode: tensors_of(self.objects[vnode]), provenance)

    def export_merged(self, folder):
        async def load(vnode):
            return self.objects[vnode]

        rewrites = (*TRAINING, self.lora.rewrite)
        weights = AsyncWeights(name="tuned", step=0, definition=self.definition, load=load, rewrites=rewrites)

        def read(vnode):
            return {name.partition(".")[2]: one for name, one in asyncio.run(weights.read_stored(vnode)).items()}

        return write_pretrained(folder, self.definition, read)


def test_every_family_is_tested():
    newer = {family_of(config).model_type for config in TINY.values()}  # In test_family_adapters.py.
    assert {CASES[case][0] for case in BY_FAMILY} | newer == FAMILIES.keys()


@pytest.mark.trial
@pytest.mark.parametrize("case", BY_FAMILY)
def test_there_and_back(case, make, peft, transformers, tmp_path):  # noqa: F811
    model, folder = make(*CASES[case], dtype="bfloat16")
    tokens = drawn()[:1]
    plain = expected(model, tokens)
    wanted = expected(save_with_peft(peft, model, tmp_path / "adapter"), tokens)
    assert np.abs(wanted - plain).max() > 0.1

    imported = Imported(folder, tmp_path / "adapter")
    assert imported.lora == dcnr.LoRA(4, 6)
    np.testing.assert_allclose(imported.served(tokens[0], tmp_path), wanted[0], atol=1e-4)

    # As after training here: no two targets share their A.
    random = np.random.default_rng(0)
    for vnode in [vnode for vnode in imported.objects if vnode.endswith("_lora")]:
        shapes = {name: array.shape for name, array in tensors_of(imported.objects[vnode]).items()}
        imported.objects[vnode] = object_of({n: random.normal(0, 0.2, s).astype("f4") for n, s in shapes.items()})
    wanted = imported.served(tokens[0], tmp_path)
    imported.export(tmp_path / "ours")
    fresh = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    loaded = peft.PeftModel.from_pretrained(fresh, tmp_path / "ours").eval()
    np.testing.assert_allclose(expected(loaded, tokens)[0], wanted, atol=1e-4)
    again = Imported(folder, tmp_path / "ours")
    assert again.lora == imported.lora
    assert np.array_equal(again.served(tokens[0], tmp_path), wanted)

    assert imported.export_merged(tmp_path / "merged") == "float32"
    merged = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "merged").eval()
    np.testing.assert_allclose(expected(merged, tokens)[0], wanted, atol=1e-4)


VARIANTS = {
    "rsLoRA": ("llama", {"use_rslora": True}, dcnr.LoRA(4, 12)),
    "patterns": (
        "llama",
        {
            "rank_pattern": {"v_proj": 6, r"layers\.1\.mlp\.up_proj": 2},
            "alpha_pattern": {"v_proj": 3, "^model.layers.0.*": 20},
        },
        None,
    ),
    "some layers": (
        "llama",
        {"target_modules": ["q_proj", "gate_proj"], "layers_to_transform": [1]},
        dcnr.LoRA(4, 6, "q gate"),
    ),
    "regex": ("llama", {"target_modules": r".*\.[02]\.self_attn\.[kv]_proj"}, dcnr.LoRA(4, 6, "k v")),
    "excluded": ("gpt2", {"target_modules": ["c_proj"], "exclude_modules": ["attn.c_proj"]}, dcnr.LoRA(4, 6, "down")),
    "float16": ("llama", {"dtype": torch.float16}, dcnr.LoRA(4, 6)),
    "bfloat16": ("gpt2", {"dtype": torch.bfloat16, "target_modules": None}, dcnr.LoRA(4, 6, "q k v")),
}


@pytest.mark.trial
@pytest.mark.parametrize("variant", VARIANTS)
def test_variants_of_the_configuration(variant, make, peft, transformers, tmp_path):  # noqa: F811
    case, config, lora = VARIANTS[variant]
    model, folder = make(*CASES[case])
    tokens = drawn()[:1]
    wanted = expected(save_with_peft(peft, model, tmp_path / "adapter", **config), tokens)
    imported = Imported(folder, tmp_path / "adapter")
    assert imported.lora == lora or (lora is None and imported.lora.rank == 6)
    np.testing.assert_allclose(imported.served(tokens[0], tmp_path), wanted[0], atol=1e-4)
    # With A = B = 0, the ranks and layers that the file lacks would never get a gradient.
    arrays = (tensors_of(data) for vnode, data in imported.objects.items() if vnode.endswith("_lora"))
    assert all(array.any(axis=1).all() for own in arrays for name, array in own.items() if name.endswith(".a"))

    imported.export(tmp_path / "ours")
    loaded = peft.PeftModel.from_pretrained(
        transformers.AutoModelForCausalLM.from_pretrained(folder), tmp_path / "ours"
    )
    np.testing.assert_allclose(expected(loaded.eval(), tokens), wanted, atol=1e-4)


def test_every_field_of_peft_is_followed_or_refused(peft):
    assert peft.LoraConfig().to_dict().keys() - _KNOWN == set()


# --- without peft --------------------------------------------------------------------------------------------

MODEL = analyse(dcnr.templates.llama(layers=1, dim=8, heads=2, vocab=20, context=8).definition())
Q = "base_model.model.model.layers.0.self_attn.q_proj"


def adapter_folder(tmp_path, tensors=None, **config):
    folder = tmp_path / "adapter"
    folder.mkdir(exist_ok=True)
    (folder / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 2} | config))
    arrays = {f"{Q}.lora_A.weight": np.ones((2, 8), "f4"), f"{Q}.lora_B.weight": np.ones((8, 2), "f4")} | (
        tensors or {}
    )
    save_file(
        {name: array for name, array in arrays.items() if array is not None}, folder / "adapter_model.safetensors"
    )
    return folder


ONES = np.ones((2, 8), "f4")
REFUSED = [
    ({"use_dora": True}, {}, "use_dora: found true, expected false or null: DoRA is not supported"),
    ({"peft_type": "IA3"}, {}, 'peft_type: found "IA3"'),
    ({"task_type": "SEQ_CLS"}, {}, 'task_type: found "SEQ_CLS"'),
    ({"bias": "all"}, {}, 'bias: found "all"'),
    ({"lora_bias": True}, {}, "lora_bias: found true"),
    ({"modules_to_save": ["lm_head"]}, {}, r'modules_to_save: found \["lm_head"\]'),
    ({"init_lora_weights": "pissa_niter_4"}, {}, "pissa_niter_4.*changes the weights of the base model"),
    ({"layer_replication": [[0, 1], [0, 1]]}, {}, "layer_replication"),
    ({"kasa_config": {}}, {}, "KaSA"),
    ({"use_next_years_idea": True}, {}, "use_next_years_idea: found true.*unknown"),
    ({"lora_alpha": "16"}, {}, 'lora_alpha: found "16", expected a positive number'),
    ({"rank_pattern": {"(": 2}}, {}, "rank_pattern.*regular expression"),
    ({"target_modules": ["v_proj"]}, {}, r"target_modules.*a selection with model\.layers\.0\.self_attn\.q_proj"),
    ({"r": 4}, {}, r"q_proj\.lora_A: found shape \[2, 8\], expected shape \[4, 8\]"),
    (
        {},
        {f"{Q}.lora_B.weight": np.ones((9, 2), "f4")},
        r"q_proj\.lora_B: found shape \[9, 2\], expected shape \[8, 2\]",
    ),
    ({}, {f"{Q}.lora_B.weight": None}, r"q_proj\.lora_B: found no such tensor"),
    ({}, {f"{Q}.lora_A.weight": ONES.astype("i1")}, "found dtype I8"),
    ({}, {f"{Q}.lora_A.weight": ONES * np.nan}, "found NaN"),
    ({}, {f"{Q}.lora_A.weight": ONES * 1e30, f"{Q}.lora_B.weight": ONES.T * 1e30}, r"product of \S+q_proj.*infinity"),
    (
        {},
        {f"{Q.replace('.0.', '.1.')}.lora_A.weight": ONES},
        r"model\.layers\.1\.self_attn\.q_proj fits no layer of 'base'",
    ),
    ({}, {"base_model.model.lm_head.lora_A.weight": ONES}, "lm_head fits no layer"),
    (
        {},
        {"base_model.model.model.embed_tokens.lora_embedding_A": ONES},
        r"found model\.embed_tokens\.lora_embedding_A",
    ),
    ({}, {f"{Q}.lora_magnitude_vector": ONES}, "lora_magnitude_vector"),
]


@pytest.mark.parametrize(("config", "tensors", "message"), REFUSED)
def test_what_would_give_other_results_is_refused_by_name(config, tensors, message, tmp_path):
    read_adapter(adapter_folder(tmp_path, use_next_years_idea=False)).fitted(a_base(), MODEL.definition, b"")
    with pytest.raises(InvalidData, match=message):
        read_adapter(adapter_folder(tmp_path, tensors, **config)).fitted(a_base(), MODEL.definition, b"")


def test_a_pickle_file_is_refused(tmp_path):
    folder = adapter_folder(tmp_path)
    shutil.move(folder / "adapter_model.safetensors", folder / "adapter_model.bin")
    with pytest.raises(InvalidData, match=r"adapter_model\.bin, a pickle file"):
        dcnr.pretrained(folder)


def test_the_base_is_found_by_what_the_adapter_calls_it(tmp_path):
    hub, local = a_base("renamed"), a_base("mine", {"folder": "llama"}, "1" * 64)
    other = a_base("adapter", {**HUB, "base_id": hub.id}, "2" * 64)

    def base(named, revision=None, releases=(other, hub, local)):
        folder = adapter_folder(tmp_path, base_model_name_or_path=named, revision=revision)
        return read_adapter(folder).base_among(releases).name

    snapshot = f"/home/you/.cache/hub/models--somebody--Small/snapshots/{HUB['revision']}/"
    assert {base("somebody/small"), base("Small", "main"), base("renamed", "607a30d"), base(snapshot)} == {"renamed"}
    assert {base("mine"), base("/content/llama/"), base(r"C:\models\llama")} == {"mine"}
    for named, revision in (("nobody/Small", None), ("somebody/Small", "a" * 40), (None, None)):
        with pytest.raises(UnknownName, match="--base"):
            base(named, revision)
    with pytest.raises(UsageError, match="may be any of renamed, newer"):
        base("somebody/Small", releases=(hub, replace(local, name="newer", origin=HUB | {"revision": "b" * 40})))


def test_the_merge_has_the_bits_of_scalar_arithmetic_in_a_fixed_order(monkeypatch):
    """A BLAS call gives other bits, and not the same ones on every CPU."""
    network = rewritten(MODEL, [dcnr.LoRA(5, 7, "q").rewrite])
    (adapter,) = network.adapters.values()
    weight, a, b = (np.random.default_rng(n).normal(size=(rows, 8)).astype("f4") for n, rows in enumerate((8, 5, 5)))
    wanted = weight.copy()
    for row, column in np.ndindex(8, 8):
        change = np.float32(0)
        for index in range(5):
            change += b[index, row] * np.float32(7 / 5) * a[index, column]
        wanted[row, column] += change
    monkeypatch.setattr("dcnr.model.catalogue.lora._BLOCK_ELEMENTS", 24)
    merged = adapter.merged({"q.weight": weight}, {"q.a": a, "q.b": b})
    assert merged["q.weight"].tobytes() == wanted.tobytes() != weight.tobytes()


def test_names_stay_text_in_the_model_card(tmp_path):
    name = "`` ![x](http://a/b) <b>\n---\nlicense: mit"
    origin = {
        "session": "s",
        "step": 3,
        "base": name,
        "base_hub": "a: b",
        "data": name,
        "recipe": json.dumps({"x": name}),
    }
    card = model_card(Provenance(name=name, origin=origin), "Own: terms", library="transformers")
    _, front, text = card.split("---\n", 2)
    assert yaml.safe_load(front)["base_model"] == "a: b"
    (tmp_path / "README.md").write_text(card)
    assert (yaml.safe_load(front)["license"], read_licence(tmp_path)) == ("other", "own-terms")
    from markdown_it import MarkdownIt  # A dependency of rich.

    html = MarkdownIt().render(text)
    assert not any(tag in html for tag in ("<img", "<a ", "<b>", "<hr"))
    assert html.count("![x](http://a/b) &lt;b&gt;") == 4
