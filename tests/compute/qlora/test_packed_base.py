"""The weight files that a packed base replaces are read by nobody who maps it."""

import hashlib

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.recommended import FOR_COMMUNITIES, unquantized
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.kernels.target import find_target
from dcnr.compute.qlora.base import FrozenBase
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.packed_base import whole_base
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.pnode.packed_files import trained_base
from dcnr.protocol import messages as m
from tests.compute.qlora.microbatches import model_of, random_weights, state_object
from tests.compute.qlora.models import MODELS, SIZES
from tests.compute.qlora.test_families import MIXTURE

pytestmark = pytest.mark.portable

GRAPHS = MODELS | {
    "gpt": lambda: templates.gpt(**SIZES),
    "tied": lambda: templates.llama(**SIZES, tied=True),
    "experts": lambda: MIXTURE,
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name == "tied" else pytest.mark.trial) for name in GRAPHS]
)
def test_a_base_is_served_audited_and_trained_without_them(name, tmp_path):
    graph = GRAPHS[name]()
    written, network = analyse(graph.definition()), model_of(graph)
    weights, objects, files = random_weights(network), {}, {}
    for vnode in network.frozen:
        data = state_object(weights[vnode])
        objects[vnode] = hashlib.sha256(data).hexdigest()
        files[vnode] = str(path := tmp_path / f"{objects[vnode]}.safetensors")
        path.write_bytes(data)
    base = whole_base(written, rewritten(written, SERVING), objects)
    states = [m.StateRef(vnode=vnode, sha256=sha256, size_bytes=1, token="") for vnode, sha256 in objects.items()]
    assert (trained_base(network, states), trained_base(network, states[1:])) == (base, None)

    FrozenBase.mapped(written, network, files)
    assert [file.name for file in tmp_path.glob("*.packed")] == [base.name]
    assert base.replaces or name not in ("llama", "tied"), "the others may have a bias beside each matrix"
    for sha256 in base.replaces:
        (tmp_path / f"{sha256}.safetensors").unlink()

    FrozenBase.mapped(written, network, files)
    settings = {
        "precision": "int8", "parts": [], "part": 0, "positions": 16, "vocabulary": 0, "files": files,
        "rewrites": list(rewritten(written, TRAINING).rewrites), "packed_folder": str(tmp_path),
    }  # fmt: skip
    backend = Backend(target=find_target())
    load(written, settings, backend)
    auditor = StreamedModel(written, settings, backend)
    auditor.pack()
    auditor.logits([(0, 0, 1)], [0])


def test_the_packed_files_of_existing_homes_keep_their_names():
    written = analyse(templates.llama(**SIZES).definition())
    served = rewritten(written, SERVING)
    objects = {vnode: "a" * 64 for vnode, info in served.vnodes.items() if info.parameters}
    assert whole_base(written, served, objects).name[:16] == "b6c0c0faf8923c87"


@pytest.mark.trial
@pytest.mark.parametrize("name", FOR_COMMUNITIES)
def test_a_proposed_model_fits_the_least_default_limit_and_then_needs_less_than_half_of_it(name):
    written = unquantized(FOR_COMMUNITIES[name])
    served = rewritten(written, SERVING)
    sizes = {vnode: 2 * sum(spec.elements for spec in info.parameters) for vnode, info in served.vnodes.items()}
    base = whole_base(written, served, {vnode: vnode for vnode in sizes})
    assert base.size_bytes + sum(sizes.values()) < LIMITS.disk_high_water_share * LIMITS.disk_least_bytes
    assert base.size_bytes + sum(sizes[vnode] for vnode in sizes.keys() - base.replaces) < LIMITS.disk_least_bytes / 2
