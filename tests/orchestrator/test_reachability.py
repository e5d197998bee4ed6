"""What an orchestrator does with the ways on which its PNodes are reached."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.devtools.sim.process import Process
from dcnr.protocol import messages as m
from dcnr.training.recipe import Recipe
from tests.orchestrator.test_orchestrator import asked
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.trial


class Watched(Stage):
    def __init__(self, pnodes: int) -> None:
        super().__init__(pnodes=pnodes, recipe=Recipe(steps=400, batch_size=1, microbatches=1, checkpoint_every=0))

    @property
    def told(self) -> list[tuple[str, m.NewAddresses]]:
        """Who was told of new addresses."""
        return [(peer, message) for _, peer, message in self.sent if isinstance(message, m.NewAddresses)]

    def register(self, process: Process, *addresses: str, relay: bool = False) -> None:
        descriptor = replace(process.descriptor, addresses=addresses, relay=relay)
        (reply,) = asked(self, m.Register(descriptor=descriptor, capabilities=process.capabilities))
        assert isinstance(reply, m.Registered)


@pytest.mark.parametrize("release", ["first", "this"])
def test_hosts_of_a_session_hear_where_the_others_are(release: str) -> None:
    stage = Watched(2)
    marks = ("mark",) if release == "this" else ()
    for process in stage.pnodes:
        process.capabilities = replace(process.capabilities, node_types=marks)
    stage.run_until("orchestrator tells: step_done step=3")
    first, second = stage.pnodes
    stage.register(first, first.address)
    assert not stage.told, "nothing is new"
    stage.register(first, "relay/r:1/a")
    expected = [(second.peer, m.NewAddresses(peer=first.peer, addresses=("relay/r:1/a",)))]
    assert stage.told == (expected if release == "this" else []), "the first release would close the link"


def test_only_relays_that_are_reached_directly_are_named() -> None:
    stage = Watched(3)
    stage.run_until("orchestrator tells: step_done step=3")
    machine = stage.orchestrators[0].machine
    assert machine.relays() == ()
    volunteer, hidden, other = stage.pnodes
    stage.register(volunteer, "near/s/a:1", "v:1", relay=True)
    stage.register(hidden, "near/s/a:1", "relay/v:1/h", relay=True)
    stage.register(other, "o:1")
    assert machine.relays() == ("v:1",)
