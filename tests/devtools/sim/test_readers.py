"""Members' machines take every role in a session, and guests' only if its dataset is public."""

import pytest

from dcnr.devtools.sim import run_seed
from dcnr.devtools.sim.readers import ReadersChecker
from dcnr.devtools.sim.scenario import Only
from dcnr.errors import Refused
from tests.devtools.sim import occasions
from tests.devtools.sim.test_untrusted import finished

pytestmark = pytest.mark.trial


@pytest.mark.parametrize("community", [occasions.a_guest_and_a_member, occasions.a_guest_among_contributors])
@pytest.mark.parametrize("public", [False, True])
def test_a_guest_only_helps_with_a_public_dataset(monkeypatch, community, public):
    helpers = set()
    monkeypatch.setattr(ReadersChecker, "gets", lambda checker, pnode, what: helpers.add(pnode.name))
    finished(lambda plan: community(plan, public=public))
    assert {"pnode-2", "pnode-3"} <= helpers
    assert ("pnode-1" in helpers) == public


def test_no_pnode_would_give_states_to_the_machine_of_a_removed_person(monkeypatch):
    removed, gone = ReadersChecker.removed, []
    monkeypatch.setattr(ReadersChecker, "removed", lambda *given: (gone.append(given[:2]), removed(*given)))
    finished(occasions.a_contributor_is_removed)
    ((checker, machine),) = gone
    for pnode in (process for process in checker._world.processes if process.role == "pnode"):
        known = pnode.machine.community
        with pytest.raises(Refused, match="may not read"):
            known.peer_reads.check(known.charter, machine.peer, "", "sessions/any/objects/any", "")


def test_the_host_of_a_removed_person_leaves_and_deletes_its_states(monkeypatch):
    removed, gone = ReadersChecker.removed, []
    monkeypatch.setattr(ReadersChecker, "removed", lambda *given: (gone.append(given[1]), removed(*given)))
    removal, stop = occasions.fault("remove", "step", 3, first=1), occasions.fault("stop", "step", 7, second=0)
    outcome = run_seed(
        1, change=lambda plan: occasions.a_guest_and_a_member(plan, removal, stop, pnodes=3, auditors_only=True)
    )
    assert (outcome.violation, outcome.stats["ended"], outcome.stats["rollbacks"] > 0) == ("", "stopped", True)
    (host,) = gone
    assert not host.snapshots


@pytest.mark.parametrize("only", ["guests=1", "guests=1,contributors=1"])
@pytest.mark.parametrize("seed", range(5))
def test_nobody_reads_what_it_may_not_amid_other_faults(seed, only):
    assert run_seed(seed, only=Only.parse(only)).violation == ""
