"""When an orchestrator tries to connect to a PNode whose link has closed."""

from __future__ import annotations

import pytest

from dcnr.base.limits import Limits
from dcnr.ids import Incarnation, PeerId
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Emit, Event, Instant, Knock, Knocked, LinkDown, LinkUp, Request, Tick

LIMITS = Limits()
PEER = PeerId("a" * 32)
START = Incarnation(boot=1, nonce="n")


class Machine:
    """An orchestrator with one PNode, in virtual time."""

    def __init__(self, *addresses: str, local: bool) -> None:
        self.now = 0.0
        self.machine = OrchestratorMachine(
            peer=PeerId("0" * 32), incarnation=START, addresses=("h:1",), secret=b"s" * 16, limits=LIMITS, seed=1
        )
        descriptor = m.Descriptor(
            peer=PEER, incarnation=START, role="pnode", addresses=addresses, version_min=1, version_max=99
        )
        capabilities = m.Capabilities(
            cores=1,
            memory_bytes=1,
            architecture="",
            numeric_class="",
            class_facts=(),
            gflops=1.0,
            threads=1,
            hostname="h",
        )
        self.do(Request(id=1, message=m.Register(descriptor=descriptor, capabilities=capabilities), local=local))
        self.up()

    def do(self, event: Event, after_s: float = 0.01) -> list[Effect]:
        self.now += after_s
        return self.machine.handle(Instant(self.now), event)

    def up(self) -> None:
        self.do(LinkUp(peer=PEER, incarnation=START, role="pnode", address=""))

    def down(self) -> int:
        """Number of attempts that start when the link closes."""
        return knocks(self.do(LinkDown(peer=PEER, reason="reset")))

    def answer(self, *, refused: bool) -> list[Effect]:
        return self.do(Knocked(peer=PEER, incarnation=START, refused=refused))


def knocks(effects: list[Effect]) -> int:
    return sum(isinstance(effect, Knock) for effect in effects)


def gone(effects: list[Effect]) -> bool:
    return any(isinstance(effect, Emit) and effect.kind == "pnode_gone" for effect in effects)


@pytest.mark.parametrize(
    ("address", "local", "tried"),
    [
        ("127.0.0.1:50051", True, 1),
        ("[::1]:50051", True, 1),
        ("127.0.0.1:50051", False, 0),
        ("192.0.2.1:50051", True, 0),
        ("localhost:50051", True, 0),
        ("nonsense", True, 0),
    ],
)
def test_only_pnodes_on_this_machine_are_tried(address: str, local: bool, tried: int) -> None:
    assert Machine(address, local=local).down() == tried
    assert Machine("192.0.2.1:50051", address, local=local).down() == 0


def test_a_pnode_is_tried_again_at_intervals_and_lost_when_it_refuses() -> None:
    machine = Machine("127.0.0.1:50051", local=True)
    assert machine.down() == 1
    assert not gone(machine.answer(refused=False))
    assert knocks(machine.do(Tick(), LIMITS.knock_interval_s)) == 1
    assert gone(machine.answer(refused=True))
    assert knocks(machine.do(Tick(), LIMITS.knock_interval_s)) == 0


def test_there_is_one_attempt_at_a_time() -> None:
    machine = Machine("127.0.0.1:50051", local=True)
    assert machine.down() == 1
    for _ in range(3):
        machine.up()
        assert machine.down() == 0
    machine.up()
    assert not gone(machine.answer(refused=True)), "it is linked again"
    assert knocks(machine.do(Tick(), LIMITS.knock_interval_s)) == 0
    assert machine.down() == 1
