"""A further kernel family is tested before LoRA trains with it, and only PNodes with its backward kernels are used."""

from dataclasses import replace

import pytest

from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.layers import experts, kernel_family
from dcnr.compute.qlora.engine import KernelEngine
from dcnr.compute.qlora.engines import int8_engines
from dcnr.compute.qlora.known_answer import known_answer
from dcnr.errors import ComputeError
from dcnr.model import compatibility
from dcnr.model.analysis import analyse
from dcnr.model.declarations import BASE_KERNELS, WITH_BACKWARD
from dcnr.model.int8_base import NO_KERNELS
from tests.compute.kernels.running import RUNNABLE
from tests.compute.qlora.microbatches import model_of
from tests.compute.qlora.models import MODELS, VOCABULARY, with_layers

pytestmark = pytest.mark.portable

MIXTURE = with_layers(lambda graph, x: graph.linear(experts.FAMILY.test_layers(graph, x), out_dim=VOCABULARY))


@pytest.mark.parametrize("family", sorted(WITH_BACKWARD - {BASE_KERNELS}))
@pytest.mark.parametrize(
    "target", [pytest.param(name, marks=() if name == "native" else pytest.mark.trial(long=True)) for name in RUNNABLE]
)
def test_each_family_with_a_backward_pass_has_its_training_answer(family, target):
    engine = KernelEngine(Backend(target=RUNNABLE[target], threads=2))
    assert known_answer(engine, family)[:12] == kernel_family(family).training_answer


@pytest.mark.trial
def test_a_wrong_answer_concerns_only_the_models_with_its_family(monkeypatch):
    def program(graph):
        network = model_of(graph)
        return int8_engines(1)().program(network, network.segments(dict.fromkeys(network.order, ""))[0])

    assert program(MIXTURE)
    monkeypatch.setattr(experts, "FAMILY", replace(experts.FAMILY, training_answer="000000000000"))
    assert program(MODELS["llama"]())
    with pytest.raises(ComputeError, match=f"^{NO_KERNELS}: the known-answer test of the family experts gave"):
        program(MIXTURE)


def test_only_sessions_on_quantized_weights_need_the_backward_kernels_of_their_families():
    capability = "backward kernels of experts"
    assert capability in compatibility.offered()
    assert capability in compatibility.needed([model_of(MIXTURE)])
    assert capability not in compatibility.needed([analyse(MIXTURE.definition())])
    assert not any("kernels" in item for item in compatibility.needed([model_of(MODELS["llama"]())]))
