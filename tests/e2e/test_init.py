"""``dcnr init`` in a local network, interrupted and run again."""

import json
import signal

import pytest

from tests.e2e import test_tutorials

world, laptop = test_tutorials.world, test_tutorials.laptop
EVERY_STEP = (
    "charter new",
    "service install orchestrator",
    "service install gateway",
    "model import-hf",
    "documents add",
    "service install join",
)


@pytest.mark.parametrize(
    ("number", "steps", "compute"),
    [
        pytest.param(signal.SIGINT, ["service install gateway"], "--no-compute", marks=pytest.mark.trial),
        pytest.param(signal.SIGINT, EVERY_STEP, "--compute", marks=pytest.mark.trial(long=True)),
        pytest.param(signal.SIGKILL, EVERY_STEP, "--compute", marks=pytest.mark.trial(long=True)),
    ],
)
def test_an_interrupted_founding_continues_and_a_finished_one_stays(world, laptop, number, steps, compute):
    world.offer_model(laptop)
    laptop.hide_service_manager()
    (laptop.folder / "club").mkdir()
    (laptop.folder / "club" / "rules.md").write_text("The fee is 60 euros.")
    (laptop.folder / "club" / "broken.pdf").write_text("no PDF")
    laptop.variables["DCNR_NETWORK"] = "127.0.0.1:9"  # The user's default network must not be used.
    line = f"dcnr init --name 'Chess club' --founder Ana --documents club {compute} --yes"
    for step in steps:
        process = laptop.start(line).shows(f"$ dcnr {step}").process
        process.send_signal(number)
        assert process.wait()
    last = laptop.run("dcnr init")
    assert "service install orchestrator" not in last.screen
    for text in ("#key=", "#join=", "dcnr://", "Not all documents were added", "dcnr identity backup"):
        assert text in last.output
    assert ("also keeps a copy" if compute == "--no-compute" else "on this machine only") in last.output
    del laptop.variables["DCNR_NETWORK"]

    def state():
        commands = (
            "charter show",
            "people list",
            "people link list",
            "invite list",
            "documents list",
            "service status",
        )
        return [laptop.run(f"dcnr {command} --json").output for command in commands]

    if compute == "--no-compute":
        assert "no PNode is connected" in laptop.run("dcnr status").screen
    before = state()
    assert [json.loads(before[at])["name"] for at in (0, 1, 4)] == ["Chess club", "Ana", "club/rules.md"]
    assert before[5].count('"running": true') == (3 if compute == "--compute" else 2)
    assert "nothing was changed" in laptop.run(line).output
    assert "never overwritten" in laptop.start("dcnr init --name Other --yes").finish(1).screen
    assert state() == before
