"""``dcnr demo``: a local network trains a language model and loses a PNode, but no bit. ``demo_liar`` implements ``--liar``.

:func:`demo` starts everything, ``demo_run`` follows the session and kills a PNode halfway, and :func:`summary` evaluates the result.
"""

from __future__ import annotations

import math
import os
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.base.installation import extra_command, require_torch
from dcnr.cli.gateway import has_packages
from dcnr.cli.show.output import EXIT_FAILURE, print_table, say, say_generated

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.devtools.faults.demo_run import DemoResults

PNODES = 3
STEPS = 400
LIAR_STEPS = 100


def demo(
    steps: Annotated[
        int | None,
        typer.Option(
            min=20,
            show_default=False,
            help=f"Training steps; a PNode is killed after half of them. Default: {STEPS}, with --liar {LIAR_STEPS}.",
        ),
    ] = None,
    seed: Annotated[int, typer.Option(help="Seed of initial weights and data order.")] = 0,
    liar: Annotated[
        bool,
        typer.Option("--liar", help="Do not kill a PNode. Instead, an audit catches one that cheats."),
    ] = False,
) -> None:
    """Train a small model while a PNode is killed or cheats.

    Three PNodes train a language model, and one is killed halfway. At the end, steps are recomputed to check that no bit was lost.
    """
    require_torch("the demo")
    # Do this before gRPC is loaded, because this process starts others later.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    from dcnr.client.wiring import connect
    from dcnr.compute.datasets.text import python_corpus
    from dcnr.devtools.faults.demo_run import DemoRun
    from dcnr.model import templates
    from dcnr.model.analysis import analyse
    from dcnr.model.io.yaml_file import dump_definition
    from dcnr.model.recipe.dataset import Manifest
    from dcnr.model.recipe.recipe import Recipe
    from dcnr.runtime.local.supervisor import LocalNetwork, PNodeSetup

    steps = steps or (LIAR_STEPS if liar else STEPS)
    Recipe(steps=steps, seed=seed)  # Refuse a wrong seed before any process is started.
    if liar:
        from dcnr.devtools.faults.demo_liar import catch

        if not catch(steps, seed):
            raise typer.Exit(EXIT_FAILURE)
        return
    begun = time.monotonic()
    files = python_corpus()
    with tempfile.TemporaryDirectory(prefix="dcnr-demo-", ignore_cleanup_errors=True) as name:
        home = Path(name)
        say(f"starting one orchestrator and {PNODES} PNodes with one thread each, as separate processes")
        gateway = ("--listen", "127.0.0.1:0") if has_packages() else ()
        processes = LocalNetwork(home, PNODES, 1, gateway=gateway, pnode_setup=PNodeSetup(name="PNode", first_number=1))
        with processes as local, connect(local.address) as net:
            say(f"network at {local.address} after {time.monotonic() - begun:.1f} s")
            page = "".join(f"http://{child.address}/" for child in local.gateways)
            missing = f"the dashboard needs more packages: {extra_command('http')}"
            say(f"watch it in a browser: {page}" if page else missing)
            network_file = home / "demo.yaml"
            network_file.write_bytes(dump_definition(templates.preset("demo").definition()).encode())
            network, definition = net.network(net.create_network(network_file))
            analysed = analyse(definition)
            parameters = sum(math.prod(p.shape) for v in analysed.vnodes.values() for p in v.parameters)
            say(f"model file {network_file.name}: {len(definition.nodes)} VNodes, {parameters / 1e6:.1f} M parameters")
            dataset, data = net.dataset(net.add_data(files, name="python", tokenizer="bpe:1024", split=0.05))
            manifest = Manifest.from_bytes(data)
            say(
                f"text: {len(files)} files of Python's standard library, {manifest.source_bytes / 1e6:.1f} MB, "
                f"{manifest.train.count:,} tokens, sha256 {manifest.text_sha256}"
            )
            run = train(net, network, dataset, steps, seed)
            say(f"session {run.id}: {steps} steps on {PNODES} PNodes")
            results = DemoRun(local, net, run, analysed, steps).run()
            generate_text(net, run, results)
            verify(local.address, results)
    if not summary(results, time.monotonic() - begun):
        raise typer.Exit(EXIT_FAILURE)


def train(net: Client, network: str, dataset: str, steps: int, seed: int) -> Run:
    """Start the demo's session."""
    from dcnr.model.recipe.recipe import Cosine, Muon

    return net.train(
        network,
        dataset,
        steps=steps,
        batch_size=8,
        microbatches=4,
        optimizer=Muon(lr=1e-2),
        schedule=Cosine(warmup=20),
        clip_norm=1.0,
        checkpoint_every=15,
        eval_every=100,
        seed=seed,
    )


def generate_text(net: Client, run: Run, results: DemoResults) -> None:
    """Generate text from the last checkpoint on the remaining PNodes."""
    from dcnr.devtools.faults.demo_run import PROMPT, SAMPLE_TOKENS, TEMPERATURE, TOP_P

    if results.text_early:
        say(f"text with the first checkpoint: {(PROMPT + results.text_early)!r}")
    say("text from the model, with the last checkpoint:")
    say_generated(f"  {PROMPT}")
    for piece in net.generate(run.id, PROMPT, 2 * SAMPLE_TOKENS, TEMPERATURE, TOP_P, 1):
        results.text += piece
        say_generated(piece.replace("\n", "\n  "))
    say("")


def verify(address: str, results: DemoResults) -> None:
    """Recompute the steps around the kill in one process and print both hashes."""
    from dcnr.cli.verification.session import recompute

    if results.recorded is None:
        say("there is no checkpoint after the kill, so there is nothing to verify")
        return
    recorded = results.recorded
    say(f"recomputing steps {recorded.base_step + 1} to {recorded.last_step}, the kill among them, in one process")
    results.verdict = recompute(address, recorded)
    say("\n".join(results.verdict.hashes()))
    for difference in results.verdict.differences[:5]:
        say(f"  {difference}")


def summary(results: DemoResults, total_s: float) -> bool:
    """Print the summary. Returns ``True`` only if all checks passed."""
    first, last = min(results.losses, default=0), max(results.losses, default=0)
    validations = "  ".join(f"{loss:.3f} ({step})" for step, loss in results.validations)
    promises = [
        (
            "loss fell",
            results.loss_fell,
            f"{results.losses.get(first, 0.0):.3f} to {results.losses.get(last, 0.0):.3f}; validation {validations}",
        ),
        (
            "kill survived",
            results.survived,
            f"PNode {results.killed} at step {results.killed_at_step}; back to step {results.base_step}, "
            f"{results.replayed} steps replayed, {sum(p.ms for p in results.recovery):,.0f} ms of recovery",
        ),
        (
            "bits equal",
            results.equal,
            f"steps {results.verdict.base_step + 1} to {results.verdict.last_step}"
            if results.verdict
            else "not verified",
        ),
        ("text from the model", bool(results.text.strip()), f"{len(results.text)} characters"),
    ]
    say("")
    print_table(("promise", "kept", "found"), ((n, "yes" if kept else "NO", found) for n, kept, found in promises))
    speed = results.tokens / results.train_s if results.train_s else 0.0
    say(f"{last} steps in {results.train_s:.0f} s of training, {speed:,.0f} tokens/s, {total_s:.0f} s in all")
    return all(kept for _, kept, _ in promises)
