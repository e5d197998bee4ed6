"""A session needs its own network's node types alone, whatever else a catalogue gains; the first release stays understood."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import pytest

from dcnr.model import compatibility, types
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.compatibility import announced, catalogue_digest, needed, offered, recorded, required
from dcnr.model.graph import ConfigValue
from dcnr.model.model import Model
from dcnr.model.node_type import Key, NodeType
from dcnr.model.released import RELEASED, RELEASED_TYPES
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.types import CATALOGUE, register
from tests.model.graphs import cost, edge, entry, network, node
from tests.released import CATALOGUE as FIRST

OLD = announced(FIRST, [f"{name} {RELEASED[name]['revision']}" for name in RELEASED_TYPES])
"""What a PNode has that knows nothing but the released types."""


def add(*kinds: NodeType) -> None:
    """As a later version of the catalogue has them."""
    for kind in kinds:
        types._types[kind.name] = types._by_any_name[kind.name] = kind


@pytest.fixture(autouse=True)
def _restored(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    tables = types._types, types._by_any_name
    before = [dict(table) for table in tables]
    yield
    for table, entries in zip(tables, before, strict=True):
        table.clear()
        table.update(entries)


def later(name: str, revision: int = 1, package: str = "", like: str = "relu") -> NodeType:
    return replace(CATALOGUE[like], name=name, aliases=(), revision=revision, package=package)


def a_network(kind: str = "relu", **config: str) -> Model:
    return analyse(network(
        entry("first"), node("first", "linear", in_dim=4, out_dim=4, **config), edge("first", "between"),
        node("between", kind), edge("between", "loss"), node("loss", "cost", cost_function="mse"), cost("loss"),
    ))  # fmt: skip


def fits(found: Model, record: tuple[str, tuple[str, ...]], pnode: frozenset[str]) -> bool:
    return required((found,), *record) <= pnode


def me() -> frozenset[str]:
    """What a PNode of this version announces."""
    return announced(catalogue_digest(), offered())


def test_the_first_releases_digest_is_what_that_release_computed() -> None:
    assert catalogue_digest() == FIRST


def test_everything_of_the_first_release_is_still_here() -> None:
    """A type's change of arithmetic is the one thing that a session of the first release cannot follow: say it aloud."""
    changed = OLD - me()
    assert not changed, f"sessions of the first release that use {changed} can run on its PNodes alone"


def test_a_type_that_is_added_changes_nothing_for_other_networks() -> None:
    found, before = a_network(), me()
    record = recorded((found,))
    assert record == (FIRST, ()), "the first release can read it"
    add(later("later"))
    assert recorded((found,)) == record
    assert catalogue_digest() == FIRST
    assert fits(found, record, me())
    assert fits(found, record, before)
    assert fits(found, record, OLD)


def test_a_network_of_an_added_type_needs_who_has_it() -> None:
    before = me()
    add(later("later"))
    found = a_network("later")
    catalogue, marks = recorded((found,))
    assert marks == ("cost 2", "later 1", "linear 1")
    assert fits(found, (catalogue, marks), me())
    assert not fits(found, (catalogue, marks), before)
    assert required((found,), catalogue, marks) - OLD == {"later 1"}


def test_a_session_stays_at_the_revisions_that_it_began_with() -> None:
    found, before = a_network(), me()
    record, other = recorded((found,)), a_network("gelu")
    add(replace(CATALOGUE["relu"], revision=2))
    assert fits(found, record, before)
    assert fits(found, record, OLD)
    assert not fits(found, record, me())
    assert fits(other, record, me()), "it has no relu"
    assert catalogue_digest() != FIRST
    anew = recorded((found,))
    assert fits(found, anew, me())
    assert required((found,), *anew) - before == {"relu 2"}


def test_a_key_that_is_added_concerns_networks_that_use_it(monkeypatch: pytest.MonkeyPatch) -> None:
    found, before = a_network(), me()
    record = recorded((found,))
    own = (*CATALOGUE["linear"].keys, Key(name="rank", kind="int"))
    add(replace(CATALOGUE["linear"], keys=own))
    common = [replace(k, choices=(*k.choices, "lion")) if k.name == "optimizer" else k for k in types.COMMON_KEYS]
    for module in (types, compatibility):
        monkeypatch.setattr(module, "COMMON_KEYS", (*common, Key(name="frozen", kind="bool", default=False)))
    assert recorded((found,)) == record == (FIRST, ())
    assert fits(found, record, me())
    for config, mark in (({"rank": "2"}, "linear.rank"), ({"frozen": "true"}, "*.frozen"), ({"optimizer": "lion"}, "*.optimizer=lion")):  # fmt: skip
        using = a_network(**config)
        assert needed((using,)) - before == {mark}
        assert fits(using, recorded((using,)), me())
        assert not fits(using, recorded((using,)), before)
    assert recorded((a_network(optimizer="muon", frozen="false"),)) == (FIRST, ())


@pytest.mark.parametrize(
    ("config", "marks"),
    [
        ({"rope_scaling": 8}, set()),
        ({"scale": 0.5}, set()),
        ({"scale": 0.25}, {"attention.scale"}),
        (
            {"rope_scaling": 8, "rope_type": "llama3", "rope_original_len": 64},
            {"attention.rope_type=llama3", "attention.rope_original_len"},
        ),
    ],
)
def test_rope_types_and_scales_need_pnodes_that_have_them(config: dict[str, ConfigValue], marks: set[str]) -> None:
    found = analyse(network(entry("n", (5, 8)), node("n", "attention", num_heads=2, dim=8, **config)))
    assert needed((found,)) - OLD == marks
    assert needed((found,)) <= me()


def test_tied_norms_need_pnodes_that_can_tie_them() -> None:
    found = analyse(network(
        entry("a"), node("a", "rmsnorm", dim=4, shared_weight_alias="gain"), edge("a", "b"),
        node("b", "rmsnorm", dim=4, tie_weight_alias="gain"),
    ))  # fmt: skip
    assert not fits(found, recorded((found,)), OLD)
    assert fits(found, recorded((found,)), me())


def test_a_fused_head_without_a_soft_cap_needs_no_newer_pnode() -> None:
    graph = Graph("tied")
    x = graph.embedder(graph.input("tokens", [4], "int64"), vocab_size=9, dim=4, shared_weight_alias="table")
    graph.cost("ce_logits", graph.linear(x, out_dim=9, bias=False, tie_weight_alias="table"), target="targets")
    fused = rewritten(analyse(graph.definition()), TRAINING)
    assert "tied_lm_head_ce" in {each.type for each in fused.definition.nodes}
    assert needed((fused,)) <= OLD


# --- types of packages -------------------------------------------------------------------------------------

CUBES, OTHER = "cubes 1.2", "other 3"


def test_types_of_packages_are_compared_by_their_networks_alone() -> None:
    plain = a_network()
    register([later("cube", package=CUBES)])
    cubes, one = a_network("cube"), me()
    of_one = catalogue_digest()
    register([later("ball", package=OTHER)])
    of_both, both = catalogue_digest(), me()
    assert len({FIRST, of_one, of_both}) == 3
    for catalogue in (of_one, of_both):
        # A record of the first release, whose orchestrator had one package or both.
        for pnode in (one, both):
            assert fits(cubes, (catalogue, ()), pnode)
            assert fits(plain, (catalogue, ()), pnode)
        assert fits(plain, (catalogue, ()), OLD)
        assert not fits(cubes, (catalogue, ()), OLD)
    assert recorded((cubes,)) == (of_one, ()), "the other package may be upgraded or removed"
    assert recorded((plain,)) == (of_both, ())


def test_another_version_of_a_package_is_another_type() -> None:
    register([later("cube", package=CUBES)])
    old, record = me(), recorded((a_network("cube"),))
    del types._types["cube"], types._by_any_name["cube"]
    register([later("cube", package="cubes 2.0")])
    found = a_network("cube")
    assert not fits(found, record, me())
    assert fits(found, record, old), "who says the same digest has what the digest covers"
    assert fits(a_network(), record, me())


def test_a_type_that_is_added_takes_no_name_from_a_package() -> None:
    added = replace(later("cube"), aliases=("hexahedron",))
    add(added)
    types._by_any_name["hexahedron"] = added
    register([later("cube", package=CUBES, like="gelu")])
    assert CATALOGUE["cube"].package == CUBES
    assert isinstance(types.find_type("hexahedron"), str), "it named the other type"
    add(added)
    types._by_any_name["hexahedron"] = added
    register([later("hexahedron", package=OTHER)])
    assert CATALOGUE["cube"] is added
    for name in ("relu", "dense", "hexahedron"):
        with pytest.raises(ValueError, match="taken"):
            register([later("a new name", package="third 1"), later(name, package="third 1")])
        assert "a new name" not in CATALOGUE


def test_a_pnode_with_an_unknown_package_has_all_others() -> None:
    assert fits(a_network(), (FIRST, ()), announced("e" * 64, offered()))
    assert fits(a_network(), ("e" * 64, ()), OLD)
    assert announced("", ()) == frozenset()
