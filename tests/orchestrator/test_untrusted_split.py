"""The placement of pipeline stages on untrusted PNodes."""

from __future__ import annotations

from dataclasses import replace
from itertools import accumulate, pairwise
from typing import Any

import pytest

from dcnr.community.trust.readers import COMMUNITY_DATA, PUBLIC_DATA, TRUSTED_DATA
from dcnr.community.trust.stages import REFUSED, Pipeline, layout_digest
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import FEATURES
from dcnr.model.templates import gpt
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.protocol import messages as m
from tests.orchestrator.test_replicas import LIMITS, Bench
from tests.runtime.transport.community import community

NETWORK = analyse(gpt(layers=12, dim=3456, heads=1, vocab=90, context=40).definition())
"""A model with 1.7 billion parameters."""
QUARTER, THIRD, HALF, WHOLE = 800, 1000, 1300, 3000
"""The MiB with which a PNode has room for that part of the model."""


class Club(Bench):
    """Untrusted PNodes with one-letter names and ``mib`` each, and a trusted ``laptop``."""

    def __init__(self, names: str, mib: int = THIRD, laptop_mib: int = 700, **changed: Any) -> None:
        super().__init__(network=NETWORK, community=community())
        self.join("laptop", operator="o", memory_bytes=laptop_mib << 20)
        for name in names:
            self.join(name, memory_bytes=mib << 20, **changed)
        self.follow(privacies=(PUBLIC_DATA,))
        self.load()

    def look(self) -> None:
        """Reconciles. An auditor takes 400 MiB, and stages take nothing."""
        for node in self.effects.nodes.values():
            node.servings = tuple(
                replace(state, reserved_bytes=400 << 20 if state.is_auditor else 0) for state in node.servings
            )
            node.foreign_bytes = sum(state.reserved_bytes for state in node.servings)
        super().look()

    def load(self, **changed: Any) -> None:
        self.look()
        for peer in self.serving():
            self.report(PeerId(peer), **changed)

    def order(self, peer: str) -> m.ServeModel:
        return next(order for order in self.asked[PeerId(peer)].values() if not order.audits)

    def hosts(self) -> list[list[str]]:
        self.look()
        return [[replica.peer, *replica.later_stages] for replica in self.told[1].replicas]

    def fail(self, peer: str, reason: str) -> None:
        self.report(PeerId(peer), "failed", reason=reason, reason_code="stage_refused" if reason == REFUSED else "")
        self.load()


def test_untrusted_pnodes_sign_their_stages_and_a_spare_takes_exactly_the_excluded_one() -> None:
    club = Club("abcd")
    (replica,), order = club.told[1].replicas, club.order("b")
    pipeline = Pipeline.from_bytes(order.pipeline)
    assert (replica.audited, replica.pipeline, replica.serving) == (True, order.pipeline, pipeline.id)
    assert pipeline.hosts == ("a", "b", "c")
    assert "signed stages on a, b, c" in club.models.comparisons()[0].reason
    assert pipeline.ends == tuple(accumulate(len(part.vnodes) for part in order.parts))
    assert pipeline.layout == layout_digest(vnode for part in order.parts for vnode in part.vnodes)
    club.effects.nodes[PeerId("b")].quarantine = "it has lied"
    club.look()
    assert club.hosts() == [["a", "d", "c"]]
    assert [part.vnodes for part in club.order("d").parts] == [part.vnodes for part in order.parts]


def test_the_only_auditor_takes_a_stage_only_if_it_is_needed_and_has_memory_for_both() -> None:
    assert Club("abc", laptop_mib=1600).hosts() == [["a", "b", "c"]]
    assert Club("ab").hosts() == []
    club = Club("ab", laptop_mib=1600)
    assert club.hosts() == [["laptop", "a", "b"]]
    assert club.told[1].replicas[0].audited, "although the first stage is trusted"


def test_stages_need_native_kernels(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Club("abc", features=tuple(set(FEATURES) - {"gguf"})).hosts() == []
    monkeypatch.setattr("dcnr.orchestrator.inference.model_version.kernel_families", lambda _: ())
    assert Club("abc").hosts() == []


def test_an_unsigned_split_ends_when_a_stage_loses_its_certificate() -> None:
    club = Club("ab", HALF, operator="o")
    assert [(one.audited, one.pipeline) for one in club.told[1].replicas] == [(False, b"")]
    club.effects.nodes[PeerId("b")].operator = ""
    club.wait(4.0)
    assert [(one.audited, bool(one.pipeline)) for one in club.told[1].replicas] == [(True, True)]


@pytest.mark.parametrize("saboteur", "abc")
@pytest.mark.parametrize("kind", ["framing", "refusing", "silent"])
def test_a_saboteur_loses_its_stage_and_its_victims_return(saboteur: str, kind: str) -> None:
    club = Club("abcd")
    for _ in range(3 if kind == "silent" else 2):
        (hosts,) = club.hosts()
        if saboteur in hosts:
            failing = {"framing": hosts[hosts.index(saboteur) - 2], "refusing": saboteur, "silent": hosts[0]}
            club.fail(failing[kind], "a stage does not answer" if kind == "silent" else REFUSED)
    assert set(club.hosts()[0]) == set("abcd") - {saboteur}
    assert club.told[1].distrusted == ()


def test_a_stage_that_claims_to_load_cannot_get_its_neighbor_barred_by_crashing_it() -> None:
    club = Club("abc")
    club.report(PeerId("b"), "loading")
    club.look()
    club.fail("c", "its process has ended with code -9")
    club.wait(LIMITS.stage_silence_s)
    assert club.hosts() == [["a", "b", "c"]]


def test_two_saboteurs_cannot_take_turns_for_ever() -> None:
    club = Club("abcde")
    for failing in "cad":
        club.fail(failing, REFUSED)
    for _ in range(6):
        (hosts,) = club.hosts()
        if saboteur := next((host for host in hosts if host in "ab"), ""):
            club.fail(hosts[hosts.index(saboteur) - 2], REFUSED)
    assert sorted(*club.hosts()) == list("cde")


@pytest.mark.parametrize(("names", "mib", "neighbors"), [("abc", THIRD, True), ("abcd", QUARTER, False)])
def test_without_a_spare_the_same_pnodes_try_again_apart_if_possible(names: str, mib: int, neighbors: bool) -> None:
    club = Club(names, mib)
    club.fail("c", REFUSED)
    assert "try again soon" in club.told[1].reason
    club.wait(LIMITS.stage_silence_s)
    (hosts,) = club.hosts()
    assert sorted(hosts) == list(names)
    assert ({"b", "c"} in map(set, pairwise(hosts * 2))) == neighbors


def test_the_status_names_the_suspects_of_a_failed_split_until_a_spare_replaces_one() -> None:
    club = Club("abc")
    assert club.models.replica_warnings() == ()
    club.fail("c", REFUSED)
    club.wait(LIMITS.stage_silence_s, club.load)
    (warning,) = club.models.replica_warnings()
    assert "one of the PNodes c, b. Nobody is accused: add a PNode" in warning
    club.join("d", memory_bytes=THIRD << 20)
    club.fail("c", REFUSED)
    assert club.models.replica_warnings() == ()


def test_the_status_tells_of_a_model_that_has_lost_its_only_replica() -> None:
    club = Club("abc")
    club.effects.nodes[PeerId("b")].quarantine = "it has lied"
    club.wait(LIMITS.stage_silence_s, club.look)
    (warning,) = club.models.replica_warnings()
    assert warning.startswith("Nothing serves 'words'")
    assert "1 PNode: quarantined" in warning
    club.join("d", memory_bytes=THIRD << 20)
    club.load()
    assert club.models.replica_warnings() == ()


def test_a_split_with_guests_gives_way_to_one_that_may_read_the_questions_that_wait() -> None:
    club = Club("abc")
    club.follow(2, privacies=(TRUSTED_DATA, COMMUNITY_DATA))
    assert club.hosts() == [["a", "b", "c"]]
    assert club.models.replica_warnings()[0].startswith("Only untrusted PNodes serve 'words'")
    club.effects.nodes["a"].person = club.effects.nodes["b"].person = "ana"
    club.join("d", person="ben", memory_bytes=THIRD << 20)
    club.wait(LIMITS.stage_silence_s, club.load)
    assert club.hosts() == [["a", "b", "d"]]
    club.join("server", operator="o", memory_bytes=WHOLE << 20)
    club.load()
    assert club.models.replica_warnings() == ()


def test_the_end_of_a_split_names_the_stage_that_was_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    club, events = Club("abc"), {}
    monkeypatch.setattr(club.effects, "emit", lambda kind, _, data: events.update({kind: data}))
    node = club.effects.nodes[PeerId("b")]
    node.leaving, node.servings = True, ()
    club.models.reconcile()
    assert events["replica_ended"]["reason"] == "PNode b, which has a later stage, is paused or leaves"


def test_a_stage_that_never_finishes_loading_is_replaced() -> None:
    club = Club("abcd")
    for progress in (0.1, 0.2, 0.201):
        assert club.hosts() == [["a", "b", "c"]]
        club.report(PeerId("b"), "loading", progress=progress)
        club.wait(200.0)
    assert club.hosts() == [["a", "d", "c"]]


@pytest.mark.parametrize(("names", "first"), [("abcd", "d"), ("abc", "a")])
def test_a_first_stage_that_ignores_clients_is_replaced_if_there_is_a_spare(names: str, first: str) -> None:
    club = Club(names)
    club.wait(2.0)
    club.follow(2, privacies=(PUBLIC_DATA,), avoid=("a",))
    assert club.hosts() == [[first, "b", "c"]]
    assert ["first stage, PNode a" in warning for warning in club.models.replica_warnings()] == [True] * (first == "a")


@pytest.mark.parametrize(("tokens_per_s", "stays"), [(9.0, True), (1.0, False)])
def test_a_much_faster_split_joins_a_trusted_replica_unless_it_was_a_boast(tokens_per_s: float, stays: bool) -> None:
    club = Club("abc", laptop_mib=WHOLE, gflops=100.0)
    club.wait(LIMITS.rebalance_every_s)
    assert club.hosts() == [["laptop"], ["a", "b", "c"]]
    club.load(tokens_per_s=tokens_per_s)
    club.report(PeerId("laptop"), tokens_per_s=1.0)
    club.wait(2 * LIMITS.serving_ttl_s)
    assert club.hosts() == ([["laptop"], ["a", "b", "c"]] if stays else [["laptop"]])


def test_equally_fast_untrusted_pnodes_get_no_stage() -> None:
    club = Club("abc", laptop_mib=WHOLE)
    club.wait(LIMITS.rebalance_every_s)
    assert club.hosts() == [["laptop"]]


@pytest.mark.trial
@pytest.mark.parametrize(("names", "mib"), [("x", WHOLE), ("xy", HALF)])
def test_trusted_pnodes_take_over_when_they_suffice(names: str, mib: int) -> None:
    club = Club("abc")
    for name in names:
        club.join(name, operator="o", memory_bytes=mib << 20)
    club.wait(LIMITS.rebalance_every_s)
    assert club.hosts() == [["a", "b", "c"], list(names)]
    club.wait(2 * LIMITS.serving_ttl_s, club.load)
    assert club.hosts() == [list(names)]


def test_an_idle_mixed_split_makes_room_for_a_trusted_one() -> None:
    club = Club("ab", laptop_mib=1600)
    club.load(open=1)
    club.join("x", operator="o", memory_bytes=HALF << 20)
    club.wait(LIMITS.rebalance_every_s)
    assert club.hosts() == [["laptop", "a", "b"]]
    club.wait(2 * LIMITS.rebalance_every_s, club.load)
    assert sorted(*club.hosts()) == ["laptop", "x"]


def test_an_auditor_makes_room_for_a_trusted_split() -> None:
    club = Club("abc", laptop_mib=HALF)
    club.join("x", operator="o", memory_bytes=HALF << 20)
    club.wait(LIMITS.rebalance_every_s + 2)
    assert club.serving() == []
    assert club.hosts() == [["laptop", "x"]]


def test_a_restarted_orchestrator_ends_its_former_stages_for_their_memory() -> None:
    club = Club("abc")
    for peer in "abc":
        club.effects.nodes[PeerId(peer)].foreign_bytes = THIRD << 20
    club.models = ServedModels(club.effects)
    club.follow(privacies=(PUBLIC_DATA,))
    assert club.serving() == ["laptop"]
