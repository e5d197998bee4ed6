"""``dcnr demo``: a local network trains a language model and loses a PNode, but no bit. With ``--liar``, see :mod:`dcnr.devtools.faults.demo_liar`.

:func:`demo` starts everything, :mod:`dcnr.devtools.faults.demo_run` follows the session and kills a PNode halfway, and :func:`summary`
evaluates the result.
"""

from __future__ import annotations

import math
import os
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.gateway import has_packages
from dcnr.cli.show.output import EXIT_FAILURE, command, print_table, say, say_generated

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run
    from dcnr.devtools.faults.demo_run import Facts

PNODES = 3
STEPS = 400
LIAR_STEPS = 100


@command
def demo(
    steps: Annotated[
        int | None,
        typer.Option(
            min=20,
            show_default=False,
            help=f"Training steps; a PNode is killed after half of them. Default: {STEPS}, with --liar {LIAR_STEPS}.",
        ),
    ] = None,
    seed: Annotated[int, typer.Option(help="Seed of initial weights and the order of rows.")] = 0,
    liar: Annotated[
        bool, typer.Option("--liar", help="Do not kill a PNode. Instead, one gives wrong results, and is caught.")
    ] = False,
) -> None:
    """Train a small language model while a PNode is killed or lies.

    Three PNodes train it, and one is killed halfway. At the end, steps are recomputed to check that no bit was lost.
    """
    # Do this before gRPC is loaded, because this process starts others later.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    from dcnr.data.text import python_corpus
    from dcnr.devtools.faults.demo_run import Story
    from dcnr.model import templates
    from dcnr.model.analysis import analyse
    from dcnr.model.io.yaml_file import dump_network
    from dcnr.roles.client import connect
    from dcnr.runtime.supervisor import LocalNetwork
    from dcnr.session.dataset import Manifest
    from dcnr.session.recipe import Recipe

    steps = steps or (LIAR_STEPS if liar else STEPS)
    Recipe(steps=steps, seed=seed)  # Refuse a wrong seed before any process is started.
    if liar:
        from dcnr.devtools.faults.demo_liar import catch

        if not catch(steps, seed):
            raise typer.Exit(EXIT_FAILURE)
        return
    begun = time.monotonic()
    files = python_corpus()
    with tempfile.TemporaryDirectory(prefix="dcnr-demo-") as name:
        home = Path(name)
        say(f"starting one orchestrator and {PNODES} PNodes with one thread each, as separate processes")
        gateway = ("--listen", "127.0.0.1:0") if has_packages() else ()
        processes = LocalNetwork(home, PNODES, 1, gateway=gateway, name="PNode", first_number=1)
        with processes as local, connect(local.address) as net:
            say(f"network at {local.address} after {time.monotonic() - begun:.1f} s")
            page = "".join(f"http://{child.address}/" for child in local.gateways)
            say(f"watch it in a browser: {page}" if page else "its page needs more packages: pip install 'dcnr[http]'")
            network_file = home / "demo.yaml"
            network_file.write_text(dump_network(templates.preset("demo").definition()))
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
            facts = Story(local, net, run, analysed, steps).tell()
            generate_text(net, run, facts)
            verify(local.address, facts)
    if not summary(facts, time.monotonic() - begun):
        raise typer.Exit(EXIT_FAILURE)


def train(net: Client, network: str, dataset: str, steps: int, seed: int) -> Run:
    """Start the demo's session."""
    from dcnr.session.recipe import Cosine, Muon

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


def generate_text(net: Client, run: Run, facts: Facts) -> None:
    """Generate text with the last commit on the remaining PNodes."""
    from dcnr.devtools.faults.demo_run import PROMPT, SAMPLE_TOKENS, TEMPERATURE, TOP_P

    if facts.text_early:
        say(f"text with the first checkpoint: {(PROMPT + facts.text_early)!r}")
    say("text from the model, with the last checkpoint:")
    say_generated(f"  {PROMPT}")
    for piece in net.generate(run.id, PROMPT, 2 * SAMPLE_TOKENS, TEMPERATURE, TOP_P, 1):
        facts.text += piece
        say_generated(piece.replace("\n", "\n  "))
    say("")


def verify(address: str, facts: Facts) -> None:
    """Recompute the steps around the kill in one process and print both hashes."""
    from dcnr.cli.processes.recomputing import recompute

    if facts.recorded is None:
        say("there is no checkpoint after the kill, so there is nothing to verify")
        return
    recorded = facts.recorded
    say(f"recomputing steps {recorded.base_step + 1} to {recorded.last_step}, the kill among them, in one process")
    facts.verdict = recompute(address, recorded)
    say("\n".join(facts.verdict.hashes()))
    for difference in facts.verdict.differences[:5]:
        say(f"  {difference}")


def summary(facts: Facts, total_s: float) -> bool:
    """Print the summary. Returns ``True`` only if all checks passed."""
    first, last = min(facts.losses, default=0), max(facts.losses, default=0)
    validations = "  ".join(f"{loss:.3f} ({step})" for step, loss in facts.validations)
    promises = [
        (
            "loss fell",
            facts.loss_fell,
            f"{facts.losses.get(first, 0.0):.3f} to {facts.losses.get(last, 0.0):.3f}; validation {validations}",
        ),
        (
            "kill survived",
            facts.survived,
            f"PNode {facts.killed} at step {facts.killed_at_step}; back to step {facts.base_step}, "
            f"{facts.replayed} steps replayed, {sum(p.ms for p in facts.recovery):,.0f} ms of recovery",
        ),
        (
            "bits equal",
            facts.equal,
            f"steps {facts.verdict.base_step + 1} to {facts.verdict.last_step}" if facts.verdict else "not verified",
        ),
        ("text from the model", bool(facts.text.strip()), f"{len(facts.text)} characters"),
    ]
    say("")
    print_table(("promise", "kept", "found"), ((n, "yes" if kept else "NO", found) for n, kept, found in promises))
    speed = facts.tokens / facts.train_s if facts.train_s else 0.0
    say(f"{last} steps in {facts.train_s:.0f} s of training, {speed:,.0f} tokens/s, {total_s:.0f} s in all")
    return all(kept for _, kept, _ in promises)
