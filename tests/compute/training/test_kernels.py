"""Every node type's arithmetic: exact derivatives (gradcheck in float64), torch.nn's values, and the bounds that it keeps."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import pytest
import torch
from torch import Tensor, nn

from dcnr.compute import library
from dcnr.compute.library import LIBRARY
from dcnr.compute.training.backend import DTYPES
from dcnr.compute.training.random_tensors import fixed_pattern
from dcnr.compute.training.whole_model import valid_targets
from dcnr.ids import VNodeId
from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import DTYPE_OF, Call, Example, Settings, TensorSpec, compute_dtype
from dcnr.model.types import CATALOGUE, cost_target, normalise_config
from tests.compute.training.recurrences import causal_conv, gated_delta
from tests.compute.training.rope import rope_frequencies, score_factor

ROWS = 2


@dataclass(frozen=True, kw_only=True)
class Case:
    """An example of a type, as two rows of tensors."""

    type: str
    example: Example
    precision: str = "float64"

    @property
    def settings(self) -> Settings:
        normalised = normalise_config(CATALOGUE[self.type], self.example.config, self.precision)
        assert not normalised.problems
        return normalised.settings

    @property
    def specs(self) -> tuple[TensorSpec, ...]:
        dtype = "int64" if self.example.indexes else compute_dtype(self.settings)
        return tuple(TensorSpec(shape=shape, dtype=dtype) for shape in self.example.inputs)

    def tensors(self) -> tuple[list[Tensor], dict[str, Tensor], Tensor | None]:
        """Inputs [rows, ...], weights by name, and a cost's target: the same values whatever the precision."""
        random = torch.Generator().manual_seed(3)

        def normal(shape: tuple[int, ...]) -> Tensor:
            return torch.randn(shape, dtype=torch.float64, generator=random)

        shapes = [(ROWS, *shape) for shape in self.example.inputs]
        dtype = DTYPES[compute_dtype(self.settings)]
        if self.example.indexes:
            inputs = [torch.randint(0, self.example.indexes, shape, generator=random) for shape in shapes]
        else:
            inputs = [normal(shape) for shape in shapes]
        if self.example.positive:
            inputs = [tensor.softmax(-1) for tensor in inputs]
        # Half-size weights, so that softmax is not so sharp that float32 itself misses the default tolerances.
        specs = CATALOGUE[self.type].parameters(self.settings)
        weights = {spec.name: (normal(spec.shape) / 2).to(dtype) for spec in specs}
        return (
            [tensor.to(dtype) if tensor.is_floating_point() else tensor for tensor in inputs],
            weights,
            self._target(random),
        )

    def _target(self, random: torch.Generator) -> Tensor | None:
        kind = CATALOGUE[self.type]
        if not kind.is_cost:
            return None
        spec = cost_target(self.type, self.settings, self.specs[0])
        shape = (ROWS, *spec.shape)
        if spec.dtype != "int64":
            return torch.randn(shape, dtype=torch.float64, generator=random).to(DTYPES[spec.dtype])
        classes = self.settings.get("out_dim") or self.specs[0].shape[-1]
        assert isinstance(classes, int)
        target = torch.randint(0, classes, shape, generator=random)
        ignored = kind.ignored(self.settings)
        assert ignored is not None
        target[0, 1] = ignored
        return target

    def run(
        self,
        inputs: list[Tensor],
        weights: dict[str, Tensor],
        *,
        training: bool = True,
        ranked: bool = False,
        gradient: float = 0.0,
    ) -> tuple[Tensor, ...]:
        target = self.tensors()[2]
        call = Call(
            vnode=VNodeId("node"),
            settings=self.settings,
            seed=1,
            step=2,
            first_row=4,
            training=training,
            target=target,
            valid=5,
            ranked=ranked,
            gradient=gradient,
        )
        found = CATALOGUE[self.type].kernel(LIBRARY, tuple(inputs), weights, call)
        assert isinstance(found, tuple)
        return found


CASES = {
    f"{kind.name} {number}": Case(type=kind.name, example=example)
    for kind in CATALOGUE.values()
    for number, example in enumerate(kind.examples)
}


def made(type_name: str, config: dict[str, ConfigValue], *inputs: tuple[int, ...], precision: str = "float64") -> Case:
    return Case(type=type_name, example=Example(config=config, inputs=inputs), precision=precision)


@pytest.mark.parametrize("name", CASES)
def test_gradients_are_the_derivatives(name: str) -> None:
    case = CASES[name]
    inputs, weights, _ = case.tensors()
    floating = [tensor for tensor in inputs if tensor.is_floating_point()]
    names = list(weights)

    def function(*tensors: Tensor) -> tuple[Tensor, ...]:
        given = list(tensors[: len(floating)]) or inputs
        return case.run(given, dict(zip(names, tensors[len(floating) :], strict=True)))

    wanted = [tensor.requires_grad_() for tensor in (*floating, *weights.values())]
    # The fast mode compares one random combination of all derivatives.
    assert torch.autograd.gradcheck(function, wanted, fast_mode=True)  # type: ignore[no-untyped-call]


@pytest.mark.parametrize("name", CASES)
def test_outputs_have_the_shapes_that_the_catalogue_says(name: str) -> None:
    case = CASES[name]
    inputs, weights, _ = case.tensors()
    expected = CATALOGUE[case.type].shape(case.settings, case.specs)
    outputs = case.run(inputs, weights)
    lead = () if CATALOGUE[case.type].is_cost else (ROWS,)
    assert [tuple(found.shape) for found in outputs] == [(*lead, *spec.shape) for spec in expected]
    assert [found.dtype for found in outputs] == [DTYPES[spec.dtype] for spec in expected]
    assert len(outputs) == CATALOGUE[case.type].outputs(case.settings)


@pytest.mark.parametrize("name", CASES)
def test_kernels_write_into_nothing_they_were_given(name: str) -> None:
    case = CASES[name]
    inputs, weights, _ = case.tensors()
    before = [tensor.clone() for tensor in (*inputs, *weights.values())]
    case.run(inputs, weights)
    assert all(torch.equal(a, b) for a, b in zip(before, (*inputs, *weights.values()), strict=True))


@pytest.mark.parametrize("name", [name for name, case in CASES.items() if not CATALOGUE[case.type].is_cost])
def test_a_row_is_computed_from_that_row_alone(name: str) -> None:
    case = CASES[name]
    inputs, weights, _ = case.tensors()
    whole = case.run(inputs, weights, training=False)
    first = case.run([tensor[:1] for tensor in inputs], weights, training=False)
    torch.testing.assert_close([found[:1] for found in whole], list(first))


# --- torch.nn's values -------------------------------------------------------------------------------------


def _attention(case: Case, x: Tensor, w: dict[str, Tensor], shared: Tensor | None = None) -> list[Tensor]:
    """Attention by its formula, with rotary positions written as transformers writes them."""
    s = case.settings
    heads, groups, size = s.get("num_heads", 1), s.get("num_kv_heads", 1), s["head_dim"]
    assert isinstance(heads, int)
    assert isinstance(groups, int)
    assert isinstance(size, int)
    rows, length, _ = x.shape

    def linear(name: str) -> Tensor:
        found = x @ w[f"{name}.weight"].T + w.get(f"{name}.bias", torch.zeros((), dtype=x.dtype))
        return found.view(rows, length, -1, size).transpose(1, 2)

    def normalised(name: str, found: Tensor) -> Tensor:
        if f"{name}_norm.weight" not in w:
            return found
        return torch.func.functional_call(nn.RMSNorm(size, eps=1e-6), {"weight": w[f"{name}_norm.weight"]}, (found,))

    def rotated(t: Tensor) -> Tensor:
        if s["position_encoding"] != "rope":
            return t
        width = s.get("rope_dim") or size
        frequencies = rope_frequencies({**s, "head_dim": width})
        frequencies[s.get("rope_frequencies") or width :] = 0
        angle = torch.outer(torch.arange(length, dtype=torch.float64), frequencies).repeat(1, 2)
        first, second = t[..., :width].chunk(2, dim=-1)
        turned = t[..., :width] * angle.cos().to(x.dtype) + torch.cat([-second, first], -1) * angle.sin().to(x.dtype)
        return torch.cat([turned, t[..., width:]], -1)

    q = rotated(normalised("q", linear("q")[:, -heads:]))
    if shared is None:
        k, v = rotated(normalised("k", linear("k"))), linear("k" if s.get("values_from_keys") else "v")
        v = nn.RMSNorm(size, eps=1e-6, elementwise_affine=False)(v) if s.get("value_norm") else v
    else:
        k, v = shared.permute(2, 0, 3, 1, 4)
    further = [torch.stack([k, v]).permute(1, 3, 0, 2, 4)] if s.get("kv_output") else []
    k, v = (t.repeat_interleave(heads // groups, dim=1) for t in (k, v))
    scores = q @ k.transpose(-1, -2) * score_factor(s)
    if s["causal"]:
        future = torch.ones(length, length, dtype=torch.bool).triu(1)
        scores = scores.masked_fill(future, float("-inf"))
    window = s.get("window")
    if isinstance(window, int):
        near = torch.ones(length, length, dtype=torch.bool)
        far = ~near.tril(window - 1) | ~near.triu(1 - window)
        scores = scores.masked_fill(far, float("-inf"))
    gate = linear("q")[:, :heads].sigmoid() if s.get("output_gate") else 1
    mixed = (scores.softmax(-1) @ v * gate).transpose(1, 2).reshape(rows, length, heads * size)
    if "o.weight" in w:
        mixed = mixed @ w["o.weight"].T + w.get("o.bias", torch.zeros((), dtype=x.dtype))
    return [mixed, *further]


def _experts(s: Settings, x: Tensor, logits: Tensor, w: dict[str, Tensor]) -> Tensor:
    """A mixture of experts in which every expert computes every token, most with a weight of 0."""
    gate, up, down = (w[f"{name}.weight"].unflatten(0, (s["num_experts"], -1)) for name in ("gate", "up", "down"))
    activation = nn.SiLU() if s["activation"] == "silu" else nn.GELU(approximate="tanh")
    hidden = activation(torch.einsum("btd,ehd->bteh", x, gate)) * torch.einsum("btd,ehd->bteh", x, up)
    shares = logits.softmax(-1) * (logits >= logits.topk(s["top_k"]).values[..., -1:])
    shares = shares / shares.sum(-1, keepdim=True) if s["normalize"] else shares
    return torch.einsum("bteh,edh,bte->btd", hidden, down, shares * w.get("scale", 1))


def _cost(case: Case, x: Tensor, target: Tensor) -> Tensor:
    s = case.settings
    if s.get("cost_function") == "mse":
        return nn.MSELoss(reduction="sum")(x, target) / 5
    ignored, smoothing, z = s["ignore_index"], s["label_smoothing"], s["z_loss"]
    assert isinstance(ignored, int)
    assert isinstance(smoothing, float)
    assert isinstance(z, float)
    flat, classes = x.reshape(-1, x.shape[-1]), target.reshape(-1)
    counts = classes != ignored
    if s.get("cost_function") == "ce":
        entropy = (1 - smoothing) * nn.NLLLoss(ignore_index=ignored, reduction="sum")(flat.log(), classes)
        return (entropy - smoothing * flat[counts].log().mean(-1).sum()) / 5
    entropy = nn.CrossEntropyLoss(ignore_index=ignored, label_smoothing=smoothing, reduction="sum")(flat, classes)
    return (entropy + z * (flat[counts].logsumexp(-1) ** 2).sum()) / 5


def _reference(case: Case, inputs: list[Tensor], weights: dict[str, Tensor], target: Tensor | None) -> list[Tensor]:
    """The same by torch.nn, or by formula where torch.nn has no such module."""
    (x, *rest), s = inputs, case.settings

    def module(layer: nn.Module, **given: Tensor) -> list[Tensor]:
        found: Tensor = torch.func.functional_call(layer, given or weights, (x,))
        return [found]

    def capped(y: Tensor) -> Tensor:
        return y if s["softcap"] is None else 1.5 * nn.Tanh()(y / 1.5)

    match case.type:
        case "linear":
            return [capped(*module(nn.Linear(4, 5, bias="bias" in weights)))]
        case "embedder":
            table = module(nn.Embedding(7, 4), weight=weights["weight"])[0]
            if "position.weight" in weights:
                positions = {"weight": weights["position.weight"]}
                table = table + torch.func.functional_call(nn.Embedding(6, 4), positions, (torch.arange(5),))
            return [table]
        case "layernorm":
            eps = s["eps"]
            assert isinstance(eps, float)
            return module(nn.LayerNorm(4, eps=eps, bias="bias" in weights))
        case "groupnorm":
            eps, groups = s["eps"], s["num_groups"]
            assert isinstance(eps, float)
            assert isinstance(groups, int)
            # The module has no switch for the bias alone.
            return module(nn.GroupNorm(groups, 4, eps=eps), **{"bias": torch.zeros(4, dtype=x.dtype), **weights})
        case "conv1d":
            plain = nn.Conv1d(2, 3, 3)
            return module(plain if s["groups"] == 1 else nn.Conv1d(4, 2, 2, 2, 1, 3, groups=2, bias=False))
        case "conv2d":
            plain = nn.Conv2d(2, 3, 3, padding=1)
            other = nn.Conv2d(4, 2, (3, 2), (2, 1), (1, 0), (1, 2), groups=2, bias=False)
            return module(plain if s["groups"] == 1 else other)
        case "maxpool2d":
            return module(
                nn.MaxPool2d(2) if s["kernel_size"] == (2, 2) else nn.MaxPool2d((3, 2), (2, 1), (1, 0), (1, 2))
            )
        case "avgpool2d":
            return module(nn.AvgPool2d(2) if s["kernel_size"] == (2, 2) else nn.AvgPool2d((3, 2), (2, 1), (1, 0)))
        case "rmsnorm":
            return module(nn.RMSNorm(4, eps=1e-5))
        case "causal_conv":
            return [causal_conv(s, x, weights["weight"])]
        case "gated_delta":
            return [gated_delta(s, *inputs, **weights)]
        case "attention" | "attention_head" | "shared_attention":
            return _attention(case, x, weights, *rest)
        case "mask":
            length, value = x.shape[-1], s["mask_val"]
            assert isinstance(value, float)
            hidden = (
                torch.ones(length, length, dtype=torch.bool).triu(1) if s["causal"] else torch.zeros(length, length)
            )
            if s["random_prob"]:
                hidden = fixed_pattern(seed=5, length=length, rate=0.5).logical_and(torch.eye(length) == 0)
            return [torch.where(hidden.bool(), torch.tensor(value, dtype=x.dtype), x)]
        case "gelu":
            return module(nn.GELU(approximate=str(s["approximate"])))
        case "relu" | "silu" | "tanh" | "sigmoid":
            layers = {"relu": nn.ReLU, "silu": nn.SiLU, "tanh": nn.Tanh, "sigmoid": nn.Sigmoid}
            return module(layers[case.type]())
        case "softmax":
            return module(nn.Softmax(dim=-1))
        case "swiglu":
            return [x[..., :2] * nn.SiLU()(x[..., 2:])]
        case "dropout":
            return module(nn.Dropout(0.4).eval())
        case "scale":
            return [x * -0.3 * weights.get("weight", 1)]
        case "broadcast":
            return [x, x, x]
        case "stack":
            return [torch.cat(inputs, 1 if s["axis"] == 0 else 2)]
        case "add":
            return [x + rest[0] + rest[1]]
        case "multiply":
            return [x * rest[0].expand_as(x) if s["broadcast"] else x * rest[0] * rest[1]]
        case "experts":
            return [_experts(s, x, rest[0], weights)]
        case "matmul":
            return [torch.einsum("...ij,...jk->...ik", x, rest[0])]
        case "reshape":
            return [x.view(ROWS, *((2, 6) if s["target_shape"] == (2, -1) else (4, 3, 1)))]
        case "transpose":
            return [x.transpose(1, 2) if x.dim() == 3 else x.permute(0, 3, 1, 2)]
        case "slice":
            return [{(1, -1): x[:, :, 1:-1], (-2, None): x[:, -2:], (0, 2): x[:, :2]}[s["start"], s["stop"]]]
        case "flatten":
            return module(nn.Flatten())
        case "tied_lm_head_ce":
            assert target is not None
            return [_cost(case, capped(x @ weights["weight"].T), target)]
        case "cost":
            assert target is not None
            return [_cost(case, x, target)]
        case other:
            raise AssertionError(other)


@pytest.mark.parametrize("name", CASES)
@pytest.mark.parametrize("precision", ["float32", "float64"])
def test_values_and_gradients_equal_torch(name: str, precision: str) -> None:
    case = Case(type=CASES[name].type, example=CASES[name].example, precision=precision)
    inputs, weights, target = case.tensors()
    wanted = [t.requires_grad_() for t in (*inputs, *weights.values()) if t.is_floating_point()]
    ours, theirs = case.run(inputs, weights, training=False), _reference(case, inputs, weights, target)
    torch.testing.assert_close(list(ours), theirs)
    seeds = [torch.linspace(-1, 2, t.numel(), dtype=t.dtype).view(t.shape) for t in theirs]
    torch.testing.assert_close(torch.autograd.grad(ours, wanted, seeds), torch.autograd.grad(theirs, wanted, seeds))


@pytest.mark.parametrize("name", CASES)
def test_bf16_is_float64_rounded(name: str) -> None:
    """Values and gradients, from the same rounded inputs: torch's kernels add up in float32, and round what they give."""
    case = Case(type=CASES[name].type, example=CASES[name].example, precision="bf16")
    inputs, weights, _ = case.tensors()
    whole = Case(type=case.type, example=case.example)

    def derived(case: Case, dtype: torch.dtype | None) -> tuple[list[Tensor], list[Tensor]]:
        def given(tensor: Tensor) -> Tensor:
            copy = tensor.detach() if dtype is None or not tensor.is_floating_point() else tensor.detach().to(dtype)
            return copy.requires_grad_() if copy.is_floating_point() else copy

        taken, read = [given(t) for t in inputs], {key: given(t) for key, t in weights.items()}
        found = case.run(taken, read)
        wanted = [t for t in (*taken, *read.values()) if t.is_floating_point()]
        seeds = [torch.linspace(-1, 2, t.numel(), dtype=t.dtype).view(t.shape) for t in found]
        return list(found), list(torch.autograd.grad(found, wanted, seeds))

    rounded, exact = derived(case, None), derived(whole, torch.float64)
    expected = torch.float32 if CATALOGUE[case.type].is_cost else torch.bfloat16
    assert {t.dtype for t in (*rounded[0], *rounded[1])} == {expected}
    for found, true in zip((*rounded[0], *rounded[1]), (*exact[0], *exact[1]), strict=True):
        size = max(1.0, true.abs().max().item())
        torch.testing.assert_close(found.double(), true, rtol=0.0, atol=2**-6 * size)


# --- what single types promise ------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["attention 0", "attention 3", "attention_head 0"])
def test_rows_do_not_see_later_positions(name: str) -> None:
    case = CASES[name]
    inputs, weights, _ = case.tensors()
    (before,) = case.run(inputs, weights)
    changed = inputs[0].clone()
    changed[:, 3:] += 1.0
    (after,) = case.run([changed], weights)
    assert torch.equal(before[:, :3], after[:, :3])
    assert not torch.allclose(before[:, 3:], after[:, 3:])


def test_a_window_hides_what_is_older() -> None:
    case = made("attention", {"num_heads": 2, "dim": 8, "window": 2}, (6, 8))
    inputs, weights, _ = case.tensors()
    (before,) = case.run(inputs, weights)
    changed = inputs[0].clone()
    changed[:, 0] += 1.0
    (after,) = case.run([changed], weights)
    assert not torch.allclose(before[:, :2], after[:, :2])
    assert torch.equal(before[:, 2:], after[:, 2:])


def test_a_fixed_pattern_is_a_corner_of_a_longer_one() -> None:
    whole = fixed_pattern(seed=9, length=64, rate=0.25)
    assert torch.equal(fixed_pattern(seed=9, length=7, rate=0.25), whole[:7, :7])
    assert not torch.equal(fixed_pattern(seed=8, length=64, rate=0.25), whole)
    assert 0.2 < whole.double().mean().item() < 0.3


def test_a_step_without_valid_targets_has_loss_zero() -> None:
    settings = CASES["cost 1"].settings
    x = torch.randn(2, 3, 4, dtype=torch.float64, requires_grad=True)
    call = Call(vnode=VNodeId("node"), settings=settings, target=torch.full((2, 3), -100), valid=0)
    (loss,) = CATALOGUE["cost"].kernel(LIBRARY, (x,), {}, call)
    (grad,) = torch.autograd.grad(loss, x)
    assert loss.item() == 0.0
    assert not grad.any()


def test_valid_targets_are_counted() -> None:
    target = torch.tensor([[0, -100, 3], [2, 1, -100]])
    assert valid_targets("cost", CASES["cost 1"].settings, target) == 4
    assert valid_targets("cost", CASES["cost 2"].settings, target) == 5
    assert valid_targets("cost", CASES["cost 0"].settings, torch.zeros(2, 3, 4)) == 24
    assert valid_targets("tied_lm_head_ce", CASES["tied_lm_head_ce 0"].settings, target) == 4


RANKED = [CASES[name] for name in ("cost 1", "cost 2", "cost 3", "tied_lm_head_ce 0", "tied_lm_head_ce 1")]


@pytest.mark.parametrize("case", RANKED, ids=lambda case: str(case.example.config))
def test_a_ranked_cost_adds_the_ranks_and_keeps_the_bits_of_its_loss(case: Case) -> None:
    inputs, weights, target = case.tensors()
    assert target is not None
    (loss,) = case.run(inputs, weights, training=False)
    again, ranks = case.run(inputs, weights, training=False, ranked=True)
    assert torch.equal(loss, again)
    scores = inputs[0] @ weights["weight"].T if weights else inputs[0]
    expected = [
        len(row) if cls == case.settings["ignore_index"] else sorted(row, reverse=True).index(row[cls])
        for row, cls in zip(scores.flatten(0, 1).tolist(), target.flatten().tolist(), strict=True)
    ]
    assert ranks.tolist() == expected
    assert len(set(expected)) > 2


def test_a_squared_error_has_no_ranks() -> None:
    inputs, weights, _ = CASES["cost 0"].tensors()
    assert len(CASES["cost 0"].run(inputs, weights, training=False, ranked=True)) == 1


def test_among_equal_scores_the_lower_class_comes_first() -> None:
    scores = torch.tensor([[1.0, 3.0, 1.0, 1.0]] * 5)
    assert LIBRARY.ranks(scores, torch.tensor([0, 1, 2, 3, -100]), -100).tolist() == [1, 0, 2, 3, 4]


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float32, torch.float64])
def test_ranks_are_exact_in_every_precision(dtype: torch.dtype) -> None:
    scores = -torch.arange(1000.0).div(4).floor().to(dtype).unsqueeze(0)
    found = [int(LIBRARY.ranks(scores, torch.tensor([label]), -100)) for label in (0, 257, 999)]
    order = scores[0].double().argsort(descending=True, stable=True).tolist()
    assert found == [order.index(label) for label in (0, 257, 999)]


def test_ranks_do_not_depend_on_how_many_are_compared_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    random = torch.Generator().manual_seed(0)
    scores = torch.randint(0, 9, (50, 7), generator=random).float()
    target = torch.randint(0, 7, (50,), generator=random)
    whole = LIBRARY.ranks(scores, target, 3)
    monkeypatch.setattr(library, "_RANKED_AT_ONCE", 4 * 7)
    assert torch.equal(LIBRARY.ranks(scores, target, 3), whole)
    assert set(whole.tolist()) == set(range(8))


def test_a_cost_in_double_precision_loses_less() -> None:
    def loss(precision: str) -> float:
        config: dict[str, ConfigValue] = {"cost_function": "ce_logits", "cost_precision": precision}
        case = made("cost", config, (400, 50), precision="float32")
        inputs, weights, _ = case.tensors()
        (found,) = case.run([inputs[0].float().to(DTYPES[precision])], weights)
        assert found.dtype == DTYPES[precision]
        return found.item()

    exact = made("cost", {"cost_function": "ce_logits"}, (400, 50))
    inputs, weights, _ = exact.tensors()
    (true,) = exact.run([inputs[0].float().double()], weights)
    assert loss("float64") == pytest.approx(true.item(), rel=6e-8)


class _Largest:
    """The largest result of any operation while it is active, in elements."""

    def __init__(self) -> None:
        self.elements = 0

    def watch(self) -> torch.utils._python_dispatch.TorchDispatchMode:
        outer = self

        class Mode(torch.utils._python_dispatch.TorchDispatchMode):
            def __torch_dispatch__(  # type: ignore[override]
                self, func: Callable[..., object], types: object, args: tuple[object, ...] = (), kwargs: object = None
            ) -> object:
                result = func(*args, **(kwargs or {}))  # type: ignore[dict-item]
                if isinstance(result, Tensor):
                    outer.elements = max(outer.elements, result.numel())
                return result

        return Mode()


@pytest.mark.trial
def test_a_head_with_its_cost_never_holds_the_whole_logits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(library, "HEAD_CHUNK", 1 << 12)
    config: dict[str, ConfigValue] = {"in_dim": 8, "out_dim": 512, "tie_weight_alias": "head"}
    case = made("tied_lm_head_ce", config, (100, 8))
    inputs, weights, target = case.tensors()
    wanted = [tensor.requires_grad_() for tensor in (*inputs, *weights.values())]
    largest = _Largest()
    with largest.watch():
        (loss,) = case.run(inputs, weights)
        grads = torch.autograd.grad(loss, wanted)
    # Logits of all positions would be 2 * 100 * 512 elements; a chunk is 8 of them, as large as the weight.
    assert largest.elements == 512 * 8
    assert target is not None
    expected = _cost(case, inputs[0] @ weights["weight"].T, target)
    torch.testing.assert_close((loss, *grads), (expected, *torch.autograd.grad(expected, wanted)))


@pytest.mark.parametrize(("known", "chunks"), [(0.0, 20), (0.7, 10), (0.5, 20)])
def test_a_head_computes_its_logits_once_if_it_knows_its_gradient(
    monkeypatch: pytest.MonkeyPatch, known: float, chunks: int
) -> None:
    """The bits are the same, also where another gradient comes than was announced."""
    monkeypatch.setattr(library, "HEAD_CHUNK", 40)
    config: dict[str, ConfigValue] = {"in_dim": 8, "out_dim": 5, "label_smoothing": 0.1, "z_loss": 0.01}
    case = made("tied_lm_head_ce", {**config, "tie_weight_alias": "head"}, (40, 8), precision="float32")
    inputs, weights, _ = case.tensors()
    wanted = [tensor.requires_grad_() for tensor in (*inputs, *weights.values())]

    def trained(gradient: float) -> list[Tensor]:
        (loss,) = case.run(inputs, weights, gradient=gradient)
        return [loss, *torch.autograd.grad(loss, wanted, torch.tensor(0.7))]

    expected, products = trained(0.0), []
    linear = library.functional.linear
    monkeypatch.setattr(library.functional, "linear", lambda *given: products.append(1) or linear(*given))
    assert all(map(torch.equal, trained(known), expected))
    assert len(products) == chunks


@pytest.mark.parametrize("precision", ["float32", "bf16"])
@pytest.mark.parametrize("name", CASES)
def test_no_more_is_kept_for_backward_than_the_catalogue_says(name: str, precision: str) -> None:
    """What autograd saves, besides the inputs, the weights and the outputs themselves."""
    case = Case(type=CASES[name].type, example=CASES[name].example, precision=precision)
    inputs, weights, target = case.tensors()
    for tensor in (*inputs, *weights.values()):
        if tensor.is_floating_point():
            tensor.requires_grad_()
    saved: dict[int, int] = {}

    def note(tensor: Tensor) -> Tensor:
        saved[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor

    with torch.autograd.graph.saved_tensors_hooks(note, lambda tensor: tensor):
        outputs = case.run(inputs, weights)
    given = [*inputs, *weights.values(), *outputs, *([] if target is None else [target])]
    for tensor in given:
        saved.pop(tensor.untyped_storage().data_ptr(), None)
    kind, settings = CATALOGUE[case.type], case.settings
    specs = kind.shape(settings, case.specs)
    # Angles, and patterns of [T, T], are kept once however many rows there are.
    shared = 4 * sum(spec.shape[0] * 2 * 8 for spec in case.specs if spec.shape) + 64
    assert sum(saved.values()) <= ROWS * kind.kept(settings, case.specs, specs) + shared


PUBLISHED: dict[str, dict[str, ConfigValue]] = {
    "Llama 3.2": {
        "head_dim": 64,
        "rope_theta": 5e5,
        "rope_scaling": 32,
        "rope_type": "llama3",
        "rope_original_len": 8192,
    },
    "Qwen2.5": {
        "head_dim": 128,
        "rope_theta": 1e6,
        "rope_scaling": 4,
        "rope_type": "yarn",
        "rope_original_len": 32768,
    },
    "Gemma 3": {"head_dim": 128, "rope_theta": 1e6, "rope_scaling": 8, "qk_norm": "rms", "scale": 168**-0.5},
}


@pytest.mark.parametrize("name", PUBLISHED)
def test_attention_with_the_parameters_of_published_models(name: str) -> None:
    case = made("attention", {"num_heads": 1, "dim": 8, **PUBLISHED[name]}, (600, 8))
    (x,), weights, _ = case.tensors()
    torch.testing.assert_close(case.run([x], weights)[0], _attention(case, x, weights)[0])


@pytest.mark.parametrize("precision", ["float32", "float64", "bf16"])
def test_the_usual_scale_has_the_bits_of_torchs_own(precision: str) -> None:
    for size in (6, 64, 80, 96, 128):
        scale = made("attention", {"num_heads": 1, "dim": size}, (9, size)).settings["scale"]
        q, k, v = torch.randn(3, 2, 1, 40, size, generator=torch.Generator().manual_seed(size)).to(
            DTYPES[DTYPE_OF[precision]]
        )
        attend = nn.functional.scaled_dot_product_attention
        assert torch.equal(attend(q, k, v, is_causal=True, scale=scale), attend(q, k, v, is_causal=True))
