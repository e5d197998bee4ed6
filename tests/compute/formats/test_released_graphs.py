"""The families of released versions keep the hashes of their graphs."""

import pytest

from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.families import family_of
from dcnr.model.analysis import analyse

pytestmark = pytest.mark.portable

RELEASED_GRAPHS = {
    "gpt2": "c06ba7ba4738ed1c",
    "llama": "152bea65616956c3",
    "mistral": "0013692f0c425677",
    "ministral": "becb219abd3da0a7",
    "qwen2": "b2ab335f2387de2f",
    "qwen3": "70fe17b505c254c2",
    "gemma": "04a4535066ab3509",
    "gemma3_text": "ddcc8495f2d3cecf",
    "starcoder2": "d8aae3138abcdadd",
}


@pytest.mark.parametrize("model_type", RELEASED_GRAPHS)
def test_released_families_keep_their_graphs(model_type):
    """Releases and sessions refer to a graph by its hash."""
    sizes = {
        "vocab_size": 64,
        "hidden_size": 256,
        "num_hidden_layers": 7,
        "num_attention_heads": 32,
        "intermediate_size": 96,
    }
    family = family_of({"model_type": model_type})
    graph = build(family.read(family.fields(sizes)), model_type, 16)

    assert analyse(graph.definition()).id[:16] == RELEASED_GRAPHS[model_type]
