"""The founders' tutorials with a tiny model that has the name of the proposed one, and the measurements of `make week`."""

import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from tests import reciting_model
from tests.e2e import test_tutorials
from tests.week import figures, sizes
from tests.week.club import Club
from tests.week.journal import Journal, Phase, Question
from tests.week.pnode_meter import proportional_bytes
from tests.week.sizes import MIB
from tests.week.story import Story

world = test_tutorials.world


@pytest.mark.timeout(1500)
@pytest.mark.parametrize(
    "behind_nat", [pytest.param(False, marks=pytest.mark.trial), pytest.param(True, marks=pytest.mark.trial(long=True))]
)
async def test_a_founding_and_two_weeks_in_tight_memory(world, tmp_path, behind_nat):
    """In the second week's training, the club loses its server, and restores it from the laptop."""
    model = reciting_model.write(tmp_path / "reciting", 2048)
    size = sizes.tiny(model)
    club = Club(world, tmp_path, behind_nat=behind_nat, requested=size.requested)
    club.offer_tiny_models(model)
    journal = Journal(tmp_path)
    await Story(club, size, journal).play()
    [vote] = [phase for phase in journal.phases if phase.name == "ballots 1"]
    assert sorted(name.split()[1] for name in vote.pnode) == ["copy", "pnode", "serving", "watchdog"]


def test_a_steps_speed_leaves_out_the_answers_and_what_was_computed_during_them():
    questions = [Question(phase="", begun=-9, ended=-1), Question(phase="", begun=10, ended=20)]
    paused, not_paused = [(0, 0), (10, 20), (20, 20), (30, 40)], [(0, 0), (30, 60)]
    assert figures.speed_between_answers(0, 30, questions, paused) == pytest.approx(1 / 20)
    assert figures.speed_between_answers(0, 30, questions, not_paused) == pytest.approx(1 / 30)
    assert figures.speed_between_answers(12, 18, questions, not_paused) is None


def test_an_unanswered_question_and_exceeded_limits_also_fail_a_continued_run(tmp_path):
    journal = Journal(tmp_path)
    journal.questions.append(Question(phase="vote", begun=0, error="status 503"))
    pnode = {"1 pnode": 300 * MIB, "2 serving": 201 * MIB}
    journal.phases.append(Phase(name="vote", duration_s=1, pnode=pnode, server={"3 gateway": 1025 * MIB}))
    journal.save()
    assert figures.failures(Journal(tmp_path), 500) == [
        "vote: status 503",
        "the pnode has used 501 of 500 MiB",
        "the server has used 1025 of 1024 MiB",
    ]


def test_a_volunteer_that_refuses_after_its_first_audit_fails_the_week():
    nodes = SimpleNamespace(output='{"peer": "b", "name": "ben", "standing": "member"}')
    story = SimpleNamespace(_ana=SimpleNamespace(run=lambda command: nodes))
    events = defaultdict(list, audited=[{"data": {"peer": "b", "result": "passed"}}])
    Story._check_volunteer(story, events.__getitem__)
    events["contribution_refused"] = [{"data": {"peer": "b", "reason": "its disk limit"}}]
    with pytest.raises(AssertionError, match=r"refused to contribute.*its disk limit"):
        Story._check_volunteer(story, events.__getitem__)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a PSS")
def test_mapped_weights_count_once_whoever_else_maps_them(tmp_path):
    size_bytes, weights = 64 * MIB, tmp_path / "weights"
    weights.write_bytes(bytes(size_bytes))
    code = "import mmap, sys; file = open(sys.argv[1], 'r+b'); data = mmap.mmap(file.fileno(), 0); data[::4096]; input('.')"
    with ExitStack() as stack:
        pids = []
        for _ in range(3):
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            process = stack.enter_context(subprocess.Popen([sys.executable, "-IS", "-c", code, weights], **pipes))
            stack.callback(process.kill)
            assert process.stdout.read(1)
            pids.append(process.pid)
        for measured in (pids[:1], pids[:2]):
            assert size_bytes < proportional_bytes(measured).total() < 1.5 * size_bytes
