"""A program that trains one step where a PNode's code is loaded, and prints the names of the modules that this has loaded."""

import sys

from dcnr.cli.processes.fork_server import load_pnode


def main() -> None:
    from dcnr.compute.oracle import Trainer
    from dcnr.model.recipe.recipe import AdamW, Recipe
    from tests.numerics.networks import gpt, token_rows

    before = set(sys.modules)
    Trainer(gpt(), Recipe(steps=1, batch_size=8, microbatches=2, optimizer=AdamW()), token_rows()).step()
    sys.stdout.write(f"{sorted(set(sys.modules) - before)}\n")


if __name__ == "__main__":
    load_pnode(portable=False)
    main()
