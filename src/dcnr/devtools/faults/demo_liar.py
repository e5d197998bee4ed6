"""``dcnr demo --liar``: a PNode of a test network returns wrong results, and audits catch it.

The network is a community of its own with one trusted PNode and three untrusted ones, of which one lies. The liar and the trusted PNode
train. The other two are drained until the session is placed, so they have time for audits.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from dcnr.cli.show.output import print_table, say
from dcnr.cli.verification.session import collect, recompute
from dcnr.client.blocking import Client, Run
from dcnr.client.description import describe
from dcnr.client.wiring import connect
from dcnr.community.trust.recomputation import RecomputationVerdict
from dcnr.community.trust.verdict import FAILED, PASSED
from dcnr.compute.datasets.text import python_corpus
from dcnr.model import templates
from dcnr.model.recipe.recipe import AdamW
from dcnr.pnode.audit.misbehavior_names import TEXTS
from dcnr.protocol.session.events import (
    CheckpointCommitted,
    CheckpointDamaged,
    Corrected,
    Finished,
    Other,
    Placed,
    Replaying,
    SessionEvent,
    StepDone,
)
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork

LIAR, TRUSTED = 0, 1
KIND = "scaled"
UNTRUSTED = {LIAR: KIND, 2: "", 3: ""}
INTERVAL = 10
"""Steps between two checkpoints."""
PRINT_EVERY = 10
"""Steps between two printed losses in ``dcnr demo --liar``."""


@dataclass(slots=True, kw_only=True)
class Findings:
    """Audit results of the demo's session, collected from its events. ``numbers``: the displayed number of each PNode, by id."""

    numbers: Mapping[str, int]
    auditors: Sequence[str] = ()
    """PNodes whose audit proved the liar wrong."""
    first_wrong: int = 0
    accused: list[str] = field(default_factory=list)
    """Honest PNodes that failed an audit."""
    passed: int = 0
    """Number of audits that passed."""
    finished: bool = False

    def name(self, peer: str) -> str:
        return f"PNode {self.numbers[peer]}" if peer in self.numbers else f"PNode {peer[:12]}"

    def names(self, peers: Sequence[str]) -> str:
        *others, last = sorted(map(self.name, peers))
        return f"{', '.join(others)} and {last}" if others else last

    def lines(self, event: SessionEvent) -> list[str]:
        """Record an event, and return the lines to print for it."""
        match event:
            case StepDone(step=step, loss=loss):
                return [f"step {step}, loss {loss:.3f}"] if step % PRINT_EVERY == 0 else []
            case Placed(vnodes=vnodes, base_step=base):
                start = f"from step {base + 1} on" if base else "from the initial weights on"
                return [f"{self.names(sorted(set(vnodes.values())))} train {start}"]
            case CheckpointCommitted() | CheckpointDamaged():
                return []
            case Other(name="audited", values=values):
                return self._audited(values)
            case Corrected():
                self.first_wrong = event.step
                return [
                    f"everything since step {event.first} is withdrawn, because it depends on what {self.name(event.peer)} has sent"
                ]
            case Replaying(first=first, last=last):
                return [f"steps {first} to {last} are computed again without it"]
            case Finished():
                self.finished = True
        line = describe(event)
        return [] if line is None else [line]

    def _audited(self, values: Mapping[str, Any]) -> list[str]:
        peer, first, last, auditors = values["peer"], values["first"], values["last"], values["auditors"]
        steps = f"step {first}" if first == last else f"steps {first} to {last}"
        if values["result"] == FAILED:
            lied = self.numbers.get(peer) == LIAR + 1
            if not lied:
                self.accused.append(peer)
            if self.auditors or not lied:
                wrong = "was wrong" if first == last else "were wrong"
                too = ", too" if lied else ""
                return [f"{self.names(auditors)} found that {steps} of {self.name(peer)} {wrong}{too}"]
            self.auditors = auditors
            return [
                f"{self.name(peer)} IS CAUGHT: {self.names(auditors)} have computed {steps} again from what it had received. They agree "
                "with each other, but not with what it has signed"
            ]
        if values["result"] == PASSED:
            self.passed += 1
            # Afterwards they would only repeat themselves.
            return [] if self.auditors else [f"{self.names(auditors)} audited {steps} of {self.name(peer)}: correct"]
        return [f"{steps} of {self.name(peer)} could not be audited: {values['reason'] or 'no other PNode was free'}"]


def catch(steps: int, seed: int) -> bool:
    """Run the demo. Returns ``True`` only if the liar was caught, nobody else was accused, and every bit equals that of an honest run."""
    begun = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="dcnr-demo-", ignore_cleanup_errors=True) as name:
        # Use a temporary founder key, so that the user's own key stays out of this community.
        os.environ["XDG_STATE_HOME"] = name
        findings, verdict = _train(Path(name), steps, seed)
    for line in verdict.hashes():
        say(line)
    promises = [
        (
            "liar caught",
            bool(findings.auditors),
            f"at step {findings.first_wrong}, by {findings.names(findings.auditors)}" if findings.auditors else "-",
        ),
        ("nobody else accused", not findings.accused, f"{findings.passed} audits of correct results passed"),
        ("bits of an honest run", verdict.equal, f"steps {verdict.base_step + 1} to {verdict.last_step}"),
    ]
    say("")
    print_table(("promise", "kept", "found"), ((n, "yes" if kept else "NO", found) for n, kept, found in promises))
    say(f"{time.monotonic() - begun:.0f} s in all")
    return findings.finished and all(kept for _, kept, _ in promises)


def _train(home: Path, steps: int, seed: int) -> tuple[Findings, RecomputationVerdict]:
    say("starting an orchestrator and four PNodes as a test network, where PNodes may misbehave")
    faults = FaultSetup(untrusted=UNTRUSTED)
    with LocalNetwork(home / "network", 4, 1, fault_setup=faults) as local, connect(local.address) as net:
        say(f"PNode {LIAR + 1} is untrusted. On purpose, it {TEXTS[KIND]}")
        say(f"PNode {TRUSTED + 1} is trusted, because the network's founder certifies it. The others are untrusted")
        findings = Findings(numbers={child.peer: number for number, child in enumerate(local.pnodes, 1)})
        free = [child.peer for child in local.pnodes[TRUSTED + 1 :]]
        for peer in free:
            net.drain(peer)
        model = net.create_network(templates.gpt(layers=4, dim=128, heads=4, vocab=256, context=64))
        data = net.add_data(python_corpus()[:20], name="python", tokenizer="bytes", public=True)
        run = net.train(
            model,
            data,
            steps=steps,
            batch_size=8,
            microbatches=2,
            optimizer=AdamW(),
            checkpoint_every=INTERVAL,
            seed=seed,
        )
        say(
            f"session {run.id}: {steps} steps. For each step, PNodes sign what they have received and what they have sent"
        )
        _follow(net, run, findings, free)
        say(f"computing all {steps} steps again in one process, as an honest run")
        return findings, recompute(local.address, collect(net, run))


def _follow(net: Client, run: Run, findings: Findings, free: Sequence[str]) -> None:
    """Print the session's events. ``free``: PNodes that get no work before the first placement."""
    placed = 0
    quarantined = set[str]()
    for event in run:
        for line in findings.lines(event):
            say(line)
        if not isinstance(event, Placed):
            continue
        placed += 1
        if placed == 1:
            for peer in free:
                net.drain(peer, on=False)
            say(f"{findings.names(free)} have no work, so they audit that of the others")
        for node in net.nodes():
            if node.quarantine and node.descriptor.peer not in quarantined:
                quarantined.add(node.descriptor.peer)
                say(
                    f"{findings.name(node.descriptor.peer)} gets no work for {node.quarantine_s / 3600:.0f} h. Its owner is told why"
                )
