"""A program: exits with 0 if a text has the same logits alone, in a busy batch and computed again in other portions.

Argument: the number of threads. The environment may choose instructions. The models have the usual sizes of heads and more
rows than libraries compute with one thread.
"""

import random
import sys

from dcnr.compute.environment import prepare

if __name__ == "__main__":
    prepare(int(sys.argv[1]))

import torch

from dcnr.inference.decoder import Decoder
from dcnr.inference.serving_class import PRECISIONS
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.templates import gpt, llama
from tests.inference.texts import text_of, weights_of

LENGTH = 150
"""More than two blocks of the cache."""


def check(graph: Graph, precision: str) -> list[int]:
    """Positions whose logits differ."""
    definition = graph.definition()
    network = rewritten(analyse(definition), SERVING)
    decoder = Decoder(network, weights_of(definition), precision=precision, slots=8)
    text = text_of(definition, LENGTH)
    rows = [(0, position, token) for position, token in enumerate(text)]
    whole = [decoder.step(rows[first : first + 75])[0] for first in range(0, LENGTH, 75)]
    expected = torch.cat(whole)
    random.seed(1)
    wrong, first, others = [], 0, [0] * 8
    while first < LENGTH:
        # Mostly single rows, as when an answer is written, beside others of all lengths.
        count = min(random.choice((1, 1, 1, 1, 2, 3, 7, 33)), LENGTH - first)
        batch = [[(1, position, text[position]) for position in range(first, first + count)]]
        for slot in random.sample(range(2, 6), random.randrange(5)):
            more = random.choice((1, 1, 1, 5, 40))
            others[slot] = others[slot] if others[slot] + more <= LENGTH else 0
            batch.append([(slot, others[slot] + index, text[-index - 1]) for index in range(more)])
            others[slot] += more
        own = batch[0]
        random.shuffle(batch)
        before = sum(len(part) for part in batch[: batch.index(own)])
        (logits,) = decoder.step([row for part in batch for row in part])
        for index in range(count):
            if not torch.equal(logits[before + index], expected[first + index]):
                wrong.append(first + index)
        first += count
    return wrong


MODELS = (
    lambda: gpt(layers=1, dim=384, heads=6, vocab=512, context=256),
    # Groups of three queries, heads of 128, and a feed-forward whose width is no multiple of 64.
    lambda: llama(layers=1, dim=768, heads=6, kv_heads=2, vocab=500, context=256, hidden=1120),
)

if __name__ == "__main__":
    found = [check(model(), precision) for model in MODELS for precision in PRECISIONS]
    sys.exit(f"wrong positions by model and precision: {found}" if any(found) else 0)
