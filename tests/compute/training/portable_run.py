"""Prints the portable class and the hashes of small training runs, to compare CPUs and versions: `python -m tests.compute.training.portable_run`."""

import gc
import hashlib
import json
import sys

from dcnr.compute.training.environment import measure_kernels, prepare


def main():
    prepare(1, portable=True)
    from dcnr.compute.oracle import Trainer
    from dcnr.compute.training import numeric_class
    from dcnr.devtools.bench.harness import random_tokens
    from dcnr.model import templates
    from dcnr.model.recipe.recipe import SGD, AdamW, Muon, Recipe

    assert numeric_class.GFLOPS_SIZE > 8
    numeric_class.GFLOPS_SIZE = 8  # The speed is no part of the class, and an emulator would measure it for minutes.
    found = {"class": measure_kernels(1, True)[0]}
    runs = {
        "gpt": (templates.gpt(1, 96, 4, 500, 37, dropout=0.1), AdamW(), 37),
        "llama": (templates.llama(1, 96, 4, vocab=500, context=37), Muon(), 37),
        "odd sizes": (templates.gpt(1, 18, 3, 50, 7), SGD(momentum=0.9), 7),
    }
    for name, (model, optimizer, context) in runs.items():
        recipe = Recipe(steps=2, batch_size=4, microbatches=4, optimizer=optimizer, gradient_bits=8)
        trainer = Trainer(model, recipe, random_tokens(50, context, 16))
        trainer.run(recipe.steps)
        found[name] = hashlib.sha256(b"".join(trainer.state_objects().values())).hexdigest()
    sys.stdout.write(json.dumps(found) + "\n")


if __name__ == "__main__":
    gc.disable()  # Nearly all objects come from imports, and stay.
    main()
