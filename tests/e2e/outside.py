"""The client of ``test_behind_routers.py``. The test itself is not in the small internet, so this runs there as a program of its
own: ``python -m tests.e2e.outside ORCHESTRATOR``. It prints what happens as lines of JSON. It trains when it gets a line,
and stops at a checkpoint of steps that were done after a second one."""

from __future__ import annotations

import json
import sys
from select import select

import dcnr
from dcnr.cli.trust import Operator
from dcnr.community.membership.invite import Invite
from dcnr.compute.training.environment import prepare
from dcnr.protocol.session.events import CheckpointCommitted, RecoveryPhase, StepDone
from dcnr.protocol.session.record import Record

MEMBERS = 3
CONTEXT = 256
"""Long rows, so that small tensors of weights go with large ones of activations."""
ANNOUNCED = 3
"""The step after which the test does its work."""


def tell(**facts: object) -> None:
    sys.stdout.write(json.dumps(facts) + "\n")
    sys.stdout.flush()


def main() -> None:
    (orchestrator,) = sys.argv[1:]
    prepare(1)
    from tests.e2e.test_exact import one_process, text_like_columns, train

    columns = text_like_columns(rows=100, context=CONTEXT)
    model = dcnr.templates.gpt(layers=2, dim=64, heads=2, vocab=64, context=CONTEXT)
    with dcnr.connect("127.0.0.1:50050") as net:
        created = net.invite(MEMBERS, 600.0)
        Operator(net).certify(created.invite, days=1)
        tell(invite=str(Invite(community=created.community, addresses=(orchestrator,), join_key=created.join_key)))
        registered = (event for event in net.events(0, True) if event.kind == "pnode_registered")
        for _ in range(MEMBERS):
            next(registered)
            tell(registered=True)
        sys.stdin.readline()
        run = train(net, columns, 100_000, model=model)
        recoveries = hosts = done = 0
        for event in run:
            match event:
                case RecoveryPhase():
                    recoveries += 1
                case StepDone(step=step) if step == ANNOUNCED:
                    hosts = len({place.peer for place in run.info().placement})
                    tell(step=step)
                case StepDone(step=step) if step > ANNOUNCED and not done and select([sys.stdin], [], [], 0)[0]:
                    done = run.info().step  # The event may be an old one.
                case CheckpointCommitted(step=step) if done and step > done + 1:
                    run.stop()
        files = run.files()
        manifest = run.manifest(files)
        losses, hashes = one_process(model, Record.from_bytes(files.record).recipe, columns, manifest.step)
        equal = {step: run.losses[step] for step in losses} == losses
        equal &= {vnode: state.sha256 for vnode, state in manifest.states.items()} == hashes
        tell(equal=equal, recoveries=recoveries, hosts=hosts)


if __name__ == "__main__":
    main()
