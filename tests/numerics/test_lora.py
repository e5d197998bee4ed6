"""LoRA adapters and trimmed padding in the oracle, against plain torch."""

from dataclasses import replace

import numpy as np
import pytest
import torch

import dcnr
from dcnr.compute.training.segment_program import SegmentProgram
from dcnr.compute.training.state import VNodeState, layout
from dcnr.compute.training.whole_model import WholeModel
from dcnr.errors import InvalidNetwork, UsageError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.lora import check_continued, implied_lora, lora_in
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.rewrite import TRAINING, for_serving, rewritten

SIZES = {"layers": 2, "dim": 16, "heads": 2, "vocab": 32, "context": 12, "precision": "float64"}
MODELS = {
    "llama": lambda: templates.llama(**SIZES),
    "tied llama": lambda: templates.llama(**SIZES, tied=True),
    "gpt": lambda: templates.gpt(**SIZES),
    "separate heads": lambda: templates.published(**SIZES, dropout=0.0),
}


def chat_rows(lengths, context=12):
    draw = np.random.default_rng(0)
    tokens, targets = (np.full((len(lengths), context), -100) for _ in range(2))
    for row, length in enumerate(lengths):
        ids = draw.integers(0, 32, length + 1)
        tokens[row, :length], targets[row, length // 2 : length] = ids[:-1], ids[length // 2 + 1 :]
    return {"tokens": torch.from_numpy(tokens), "targets": torch.from_numpy(targets)}


def loss_and_gradients(network, weights, columns, placement=None):
    recipe = Recipe(steps=1, batch_size=len(columns["tokens"]), microbatches=1)
    whole = WholeModel(network, recipe, placement)
    states = {vnode: VNodeState.initial(network, recipe, vnode, training=True) for vnode in whole.holders}
    for vnode, state in states.items():
        for name, tensor in state.parameters.items():
            tensor.copy_(weights[vnode][name])
    readers = {vnode: state.reader(training=True) for vnode, state in states.items()}
    passed = whole.forward(readers, columns, [int((columns["targets"] >= 0).sum())], step=1, first_row=0, training=True)
    sums = {vnode: state.gradients(1) for vnode, state in states.items()}
    whole.backward(passed, sums, microbatch=0)
    return passed.losses[0], {vnode: sums[vnode].total(network.uses(vnode)) for vnode in whole.trained}


def random_weights(network):
    torch.manual_seed(0)
    return {
        vnode: {spec.name: 0.3 * torch.randn(spec.shape, dtype=torch.float64) for spec in info.parameters}
        for vnode, info in network.vnodes.items()
    }


@pytest.mark.parametrize("name", MODELS)
def test_adapters_on_trimmed_rows_have_the_loss_and_gradients_of_merged_weights_on_padded_rows(name):
    written, lora = analyse(MODELS[name]().definition()), dcnr.LoRA(rank=3, alpha=5)
    adapted, plain = rewritten(written, (*TRAINING, lora.rewrite, "trim_padding")), rewritten(written, TRAINING)
    weights, columns = random_weights(adapted), chat_rows([9, 4, 7])
    merged = {vnode: {key: tensor.clone() for key, tensor in own.items()} for vnode, own in weights.items()}
    pairs = [(layer, adapter.vnode, part) for layer, adapter in adapted.adapters.items() for part in adapter.parts]
    for layer, adapter, part in pairs:
        merged[layer][part.matrix][part.first : part.first + part.rows] += (
            lora.scale * weights[adapter][part.b].T @ weights[adapter][part.a]
        )

    loss, gradients = loss_and_gradients(adapted, weights, columns)
    expected, whole = loss_and_gradients(plain, merged, {**columns, "tokens": columns["tokens"].clamp(min=0)})

    assert loss == pytest.approx(expected, rel=1e-12)
    assert set(gradients) == adapted.adapter_vnodes
    for layer, adapter, part in pairs:
        of_matrix = lora.scale * whole[layer][part.matrix][part.first : part.first + part.rows]
        torch.testing.assert_close(gradients[adapter][part.a], weights[adapter][part.b] @ of_matrix)
        torch.testing.assert_close(gradients[adapter][part.b], weights[adapter][part.a] @ of_matrix.T)


@pytest.mark.parametrize("name", MODELS)
def test_training_and_serving_have_the_same_adapters(name):
    written = analyse(MODELS[name]().definition())
    trained = rewritten(written, (*TRAINING, dcnr.LoRA().rewrite))
    served = rewritten(written, for_serving(trained.rewrites))
    assert trained.adapters == served.adapters
    assert ("tied_head" in trained.rewrites) == (name != "llama"), "logits are computed in chunks"
    assert served.results == written.results
    assert rewritten(written, trained.rewrites) == trained


def test_placement_and_further_padding_change_no_bit():
    names = (*TRAINING, dcnr.LoRA(rank=2).rewrite, "trim_padding")
    written = analyse(templates.llama(**SIZES | {"precision": "float32"}, tied=True).definition())
    network, shorter = rewritten(written, names), rewritten(written, (*names, "context:9"))
    weights, apart = random_weights(network), {vnode: str(info.group) for vnode, info in network.vnodes.items()}
    loss, gradients = loss_and_gradients(network, weights, chat_rows([9, 4]))
    for other in (
        loss_and_gradients(network, weights, chat_rows([9, 4]), apart),
        loss_and_gradients(shorter, weights, chat_rows([9, 4], context=9)),
    ):
        assert other[0] == loss
        torch.testing.assert_close(other[1], gradients, rtol=0, atol=0)


@pytest.mark.parametrize("length", [1, 12])
@pytest.mark.parametrize("direction", ["forward", "backward"])
def test_a_tensor_of_a_wrong_length_is_a_wrong_result_of_its_sender_and_no_error_of_its_recipient(
    direction, length, monkeypatch
):
    network = rewritten(analyse(MODELS["tied llama"]().definition()), (*TRAINING, dcnr.LoRA().rewrite, "trim_padding"))
    # The cut is within a block, so that two edges cross it.
    first = network.order[: network.order.index(next(iter(network.adapters))) + 1]
    apart, run = {vnode: str(vnode in first) for vnode in network.vnodes}, getattr(SegmentProgram, direction)

    def resized(tensors):
        return (tensors[0].new_ones(len(tensors[0]), length, *tensors[0].shape[2:]), *tensors[1:]) if tensors else ()

    def lying(*given, **named):
        found = run(*given, **named)
        if direction == "backward":
            return resized(found)
        return replace(found, outputs=resized(found.outputs)) if len(found.outputs) > 1 else found

    monkeypatch.setattr(SegmentProgram, direction, lying)
    _, gradients = loss_and_gradients(network, random_weights(network), chat_rows([9, 4]), apart)
    assert any(tensor.isnan().any() for own in gradients.values() for tensor in own.values())


def test_the_targets_choose_the_matrices_and_never_the_head():
    def targets(graph, *names):
        network = rewritten(analyse(graph.definition()), (*TRAINING, dcnr.LoRA(targets=names).rewrite))
        assert network.frozen.isdisjoint(network.gradient_uses)
        return [part.target for adapter in network.adapters.values() for part in adapter.parts]

    assert targets(MODELS["llama"]()) == ["q", "k", "v", "o", "up", "gate", "down"] * 2
    assert targets(MODELS["llama"](), "V_proj", "gate") == ["v", "gate"] * 2
    assert targets(MODELS["gpt"](), "c_attn") == ["q", "k", "v"] * 2
    assert targets(templates.mlp(4, [8], 2)) == ["up"]
    with pytest.raises(InvalidNetwork, match="cannot adapt gate: model 'gpt' has down, k, o, q, up, v"):
        targets(MODELS["gpt"](), "q", "gate")


def test_muon_trains_the_adapters():
    network = rewritten(analyse(MODELS["gpt"]().definition()), (*TRAINING, dcnr.LoRA().rewrite))
    for adapter in network.adapter_vnodes:
        names = layout(network, Recipe(steps=1, optimizer=dcnr.Muon()), adapter)
        assert any("momentum_buffer" in name for name in names)
        assert not any("exp_avg" in name for name in names)


def test_the_settings_survive_in_a_recipe_and_a_rewrite():
    lora = dcnr.LoRA(4, 0.1, "v_proj, q")
    recipe = Recipe(steps=1, lora=lora, context=7, trim_padding=True)
    assert Recipe.from_json(recipe.to_json()) == recipe
    network = rewritten(analyse(MODELS["gpt"]().definition()), recipe.rewrites)
    assert network.rewrites == ("context:7", "lora:rank=4,alpha=0.1,targets=q+v", "trim_padding")
    assert lora_in(network.rewrites) == network.lora == dcnr.LoRA(rank=4, alpha=0.1, targets=["q", "v"])
    assert not {"lora", "context", "trim_padding"} & set(Recipe(steps=1).to_json())
    with pytest.raises(UsageError, match="does not know"):
        lora_in([f"{lora.rewrite},dora=1"])


def test_an_adapter_release_implies_its_settings_and_refuses_others():
    own, other = dcnr.LoRA(2), dcnr.LoRA(4, alpha=8)
    adapter, asked = (*TRAINING, own.rewrite), [None, dcnr.LoRA(), own, other]
    assert [implied_lora(each, adapter) for each in asked] == [own, own, own, other]
    assert [implied_lora(each, TRAINING) for each in asked] == asked
    with pytest.raises(UsageError, match="is an adapter with rank 2"):
        check_continued(other, adapter, "tuned")


@pytest.mark.parametrize(
    "wrong", [{"rank": 0}, {"rank": 2.0}, {"rank": 5000}, {"alpha": 0}, {"alpha": float("nan")}, {"targets": "lm_head"}]
)
def test_wrong_settings_are_refused_by_name(wrong):
    with pytest.raises(UsageError, match=f"lora_{next(iter(wrong))}"):
        dcnr.LoRA(**wrong)


def test_a_context_needs_a_model_of_tokens_with_as_many_positions():
    with pytest.raises(InvalidNetwork, match="found 13, expected at most 12"):
        rewritten(analyse(MODELS["gpt"]().definition()), ["context:13"])
    with pytest.raises(InvalidNetwork, match="does not read sequences"):
        rewritten(analyse(templates.mlp(4, [8], 2).definition()), ["context:3"])


def test_a_model_file_cannot_contain_an_adapter():
    adapted = rewritten(analyse(MODELS["gpt"]().definition()), [dcnr.LoRA().rewrite])
    with pytest.raises(InvalidNetwork, match="unknown type"):
        analyse(adapted.definition)
