"""``dcnr model analyze`` and ``dcnr plan``: figures of a file and of PNodes that are only described, without a network."""

from __future__ import annotations

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any, cast
from unittest.mock import MagicMock

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.cli.planning.candidates import read_pnodes
from dcnr.cli.planning.explanations import _explain_step, _explain_vnode, _idle, _too_slow
from dcnr.cli.planning.forecast import placement_problem
from dcnr.cli.show.plan import _span
from dcnr.client.description import is_data_parallel, plain_reasons
from dcnr.community.membership.community import NO_COMMUNITY
from dcnr.errors import Refused, UnknownName
from dcnr.ids import DatasetId, Epoch, Incarnation, LogIndex, PeerId, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.compatibility import catalogue_digest, offered
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.model.rewrite import TRAINING
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.problem import candidate
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol.messages import Capabilities, Location
from dcnr.protocol.session.events import StepDone
from dcnr.protocol.session.log import Author, Base, Entry, Kind, SessionState, Spot, placed
from dcnr.protocol.session.record import Record
from tests.cli.test_nodes import node
from tests.cli.test_usage import dcnr
from tests.client.fake import info, session_record
from tests.model.test_rewrite import graph as heads

EXAMPLES = Path(__file__).parents[2] / "examples"
PNODES = """
- {name: laptop, memory: 4GiB, gflops: 50, numeric_class: a}
- {name: desktop, memory: 8GiB, gflops: 100, numeric_class: a}
"""


def told(*arguments: str) -> dict[str, Any]:
    result = dcnr(*arguments, "--json")
    assert result.exit_code == 0, result.stderr
    found: dict[str, Any] = json.loads(result.stdout)
    return found


def test_figures_of_a_small_network_are_those_by_hand() -> None:
    found = told("model", "analyze", str(EXAMPLES / "mlp.yaml"), "--batch-size", "6", "--microbatches", "2")
    parameters = (4 * 32 + 32) + (32 * 32 + 32) + (32 + 1)
    products = 2 * (4 * 32 + 32 * 32 + 32)
    assert found["parameters"] == parameters
    # Beside the products: relu of 64 elements, and a cost of one.
    assert found["flops_per_token"] == found["flops_per_row"] == products + 64 + 8
    assert found["training"]["weights_bytes"] == found["serving"]["weights_bytes"] == 4 * parameters
    assert found["training"]["optimizer_bytes"] == 2 * 4 * parameters
    assert [edge["bytes_per_microbatch"] for edge in found["edges"]] == [3 * 4 * size for size in (32, 32, 32, 32, 1)]
    assert [edge["gradient"] for edge in found["edges"]] == [True] * 5
    assert sum(part["parameters"] for part in found["vnodes"]) == parameters
    assert [part["vnodes"] for part in found["kernel_groups"]] == [[part["vnode"]] for part in found["vnodes"]]


def test_a_token_is_a_position() -> None:
    found = told("model", "analyze", str(EXAMPLES / "gpt-demo.yaml"))
    assert found["tokens_per_row"] == 128
    assert found["flops_per_token"] == found["flops_per_row"] / 128


def test_rewrites_show_the_network_as_it_is_trained() -> None:
    file = str(EXAMPLES / "published-small.yaml")
    written, run = told("model", "analyze", file), told("model", "analyze", file, "--rewrites")
    assert written["rewrites"] == []
    assert run["rewrites"] == ["attention_heads", "tied_head"]
    assert run["parameters"] == written["parameters"] == 27_176_448
    assert len(run["vnodes"]) == len(written["vnodes"]) - 6 * 8 - 1
    assert run["training"]["activations_bytes"] < written["training"]["activations_bytes"]


@pytest.mark.trial
def test_analysing_loads_neither_grpc_nor_torch() -> None:
    script = (
        "import sys; from dcnr.cli.main import app; "
        f"app(['model', 'analyze', {str(EXAMPLES / 'mlp.yaml')!r}], standalone_mode=False); "
        "sys.exit(', '.join({'grpc', 'torch', 'asyncio'} & set(sys.modules)) or 0)"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "linear_0" in done.stdout


def test_a_plan_is_the_placement_with_its_times_and_bytes(tmp_path: Path) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    pnodes.write_text(PNODES)
    found = told("plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes), "--microbatches", "8")
    times = {stage["pnode"]: stage["seconds"] for stage in found["stages"]}
    assert times.keys() == {"laptop", "desktop"}
    slowest = max(times.values())
    assert found["step_s"] == pytest.approx(8 * slowest + sum(times.values()) - slowest)
    assert found["bubble"] == pytest.approx(1 - 8 * slowest / found["step_s"])
    assert min(stage["idle"] for stage in found["stages"]) == pytest.approx(found["bubble"])
    assert all(0 < stage["links_s"] < stage["seconds"] for stage in found["stages"])
    assert found["tokens_per_s"] == pytest.approx(8 * 128 / found["step_s"])
    assert found["rows_per_s"] == pytest.approx(8 / found["step_s"])
    # What crosses goes back as gradients of the same size.
    forward, backward = ((link["from"], link["to"], link["bytes_per_step"]) for link in found["links"])
    assert forward == (backward[1], backward[0], backward[2])
    assert forward[2] % (8 * 128 * 192 * 4) == 0
    assert sum(len(stage["vnodes"]) for stage in found["stages"]) == 44
    # One microbatch at a time leaves the other stage idle for longer.
    alone = told("plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes), "--microbatches", "1")
    assert alone["bubble"] > found["bubble"]


def test_a_plan_with_redundancy_has_two_pnodes_for_each_part(tmp_path: Path) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    command = "plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes), "--redundancy", "2"
    pnodes.write_text("".join(f"- {{name: {name}, memory: 2GiB, gflops: 30}}\n" for name in "abcd"))
    stages = told(*command)["stages"]
    assert sorted(peer for stage in stages for peer in (stage["pnode"], stage["twin"])) == list("abcd")
    assert " and " in (printed := dcnr(*command).stdout)
    assert "data-parallel  not with --redundancy 2" in printed
    pnodes.write_text("- {name: a, memory: 2GiB, gflops: 30}")
    result = dcnr(*command)
    assert result.exit_code == 1
    assert "each pipeline stage needs two PNodes" in result.stderr


@pytest.mark.parametrize("bits", [0, 8])
def test_the_reasons_of_a_placement_show_whether_it_is_data_parallel(tmp_path: Path, bits: int) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    pnodes.write_text(PNODES)
    model = analyse(mlp(inputs=4, hidden=(8,), outputs=1).definition())
    placement = solve(placement_problem(model, model, Recipe(steps=1, gradient_bits=bits), read_pnodes(pnodes)))
    assert is_data_parallel(placement.why) == placement.data_parallel == bool(bits)


def test_a_plan_for_people(tmp_path: Path) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    pnodes.write_text(PNODES)
    result = dcnr("plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes))
    assert result.exit_code == 0
    for word in ("predicted", "bubble", "laptop", "desktop", "bytes/step", "times as fast on"):
        assert word in result.stdout
    assert "caution" not in result.stdout
    small = dcnr("plan", str(EXAMPLES / "mlp.yaml"), "--pnodes", str(pnodes))
    assert "a step takes longer" in small.stdout


@pytest.mark.trial
@pytest.mark.parametrize(
    ("text", "code", "expected"),
    [
        ("", 2, "expected a list"),
        ("- {name: a, memory:\u00a01GiB, gflops: 5}", 2, r"memory:\xa01GiB"),
        ("- {name: a, memory: 1GiB}", 2, "PNode 1: found {'name': 'a', 'memory': '1GiB'}, expected a memory"),
        ("- {name: a, memory: 1GiB, gflops: -1}", 2, "gflops above 0"),
        ("- {name: a, memory: 1GiB, gflop: 5}", 2, "unknown key 'gflop'"),
        ("- {name: a, memory: much, gflops: 5}", 2, "a size is a number"),
        ("- {name: a, memory: 1GiB, gflops: 5}\n- {name: a, memory: 1GiB, gflops: 5}", 2, "used twice"),
        ("- {name: a, memory: 1GiB, gflops: 5, threads: 0}", 2, "threads 0, expected an integer above 0"),
        ("- {name: a, memory: 1GiB, gflops: 5, link: slow}", 2, "a size is a number"),
        ("- {name: a, memory: 1GiB, gflops: 5, link: 0}", 2, "link 0, expected bytes per second"),
        ("- [", 2, "pnodes.yaml"),
        ("- {name: 2024-99-99, memory: 1GiB, gflops: 5}", 2, "pnodes.yaml"),
        ("- " + "[" * 3000 + "]" * 3000, 2, "pnodes.yaml"),
        ("- {name: a, memory: 1MiB, gflops: 5}", 1, "missing"),
    ],
)
def test_pnodes_that_make_no_sense_are_refused(tmp_path: Path, text: str, code: int, expected: str) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    pnodes.write_text(text)
    result = dcnr("plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes))
    assert result.exit_code == code, result.stderr
    assert result.stderr.count("\n") == 1
    assert expected in result.stderr


def test_threads_make_a_class_and_links_cost_time(tmp_path: Path) -> None:
    pnodes, model = tmp_path / "pnodes.yaml", str(EXAMPLES / "gpt-demo.yaml")

    def hosts(text: str) -> set[str]:
        pnodes.write_text(text)
        return {stage["pnode"] for stage in told("plan", model, "--pnodes", str(pnodes))["stages"]}

    assert hosts(PNODES.replace("numeric_class: a", "threads: 4")) == {"laptop", "desktop"}
    mixed = PNODES.replace("gflops: 50, numeric_class: a", "gflops: 50, threads: 2")
    assert hosts(mixed.replace("numeric_class: a", "threads: 4")) == {"desktop"}, "the other computes other bits"
    slow = hosts(PNODES.replace("numeric_class: a", "threads: 4, link: 100K"))
    assert slow == {"desktop"}, "a link that slow is no gain"


@pytest.mark.parametrize(
    ("catalogue", "node_types", "fits"),
    [
        ("own", offered(), True),
        ("", (), True),
        ("another", ("linear 2",), False),
        ("another", ("linear 1", "relu 1", "cost 2"), True),
    ],
)
def test_a_plan_asks_for_the_networks_node_types_as_training_does(
    catalogue: str, node_types: tuple[str, ...], fits: bool
) -> None:
    network = analyse(mlp(4, [4], 4).definition())
    digest = catalogue_digest() if catalogue == "own" else catalogue
    offered = Capabilities(
        cores=1, memory_bytes=1 << 20, architecture="", numeric_class="c", class_facts=(), gflops=1.0, threads=1,
        catalogue=digest, node_types=node_types, features=tuple(FEATURES),
    )  # fmt: skip
    answer = solve(placement_problem(network, network, Recipe(steps=1), [candidate(PeerId("a"), offered, 1 << 20)]))
    assert isinstance(answer, str) is not fits
    assert fits or "(cost 2, linear 1, relu 1)" in str(answer)


class Restarted:
    """A network whose orchestrator has restarted: it has no events, only the log of a session that is on one PNode."""

    def __init__(self, **why: dict[str, str]) -> None:
        spot = Spot(peer=PeerId("p" * 64), incarnation=Incarnation(boot=1, nonce=""), worker=0, numeric_class="c")
        placement = {VNodeId(vnode): spot for vnode in ("tok", "stack", "loss")}
        folded = placed(SessionState(), index=LogIndex(2), placement=placement, window=2, base=Base()).to_json()
        author = Author(peer=PeerId("o"), incarnation=spot.incarnation)
        entry = Entry(
            index=LogIndex(2), kind=Kind.PLACE, author=author, epoch=Epoch(1), nonce="", body={"folded": folded, **why}
        )
        self.entries = (entry.to_bytes(),)

    def network(self, name: str) -> tuple[str, Any]:
        return name, heads().definition()

    def events(self, after: int | None = None) -> list[Any]:
        """Those of the orchestrator, or those of the session after a step."""
        if after is None:
            return []
        return [StepDone(step=after + 1, loss=2.0, learning_rate=0.1, grad_scale=1.0, tokens=5, metrics={})]

    nodes = events

    def session(self, name: str) -> Any:
        return self

    def files(self) -> Any:
        return self


def test_a_node_that_a_rewrite_took_in_is_explained_by_where_it_is_computed() -> None:
    record = replace(Record.from_bytes(session_record(DatasetId("d" * 64), "")), rewrites=TRAINING)
    places = tuple(Location(vnode=VNodeId(vnode), peer=PeerId("p" * 64)) for vnode in ("tok", "stack", "loss"))
    net: Any = Restarted()
    session = info(record=record.to_bytes(), placement=places)
    for asked, vnode, rewrite in (("h1", "stack", "attention_heads"), ("head", "loss", "tied_head")):
        found = _explain_vnode(net, session, asked)
        assert (found["vnode"], found["pnode"]) == (vnode, "p" * 64)
        assert found["computed_inside"] == f"{asked} is computed inside {vnode} (rewrite {rewrite})"
    assert _explain_vnode(net, session, "tok")["computed_inside"] == ""
    with pytest.raises(UnknownName, match="unknown VNode 'hed' in session s: expected 'head'"):
        _explain_vnode(net, session, "hed")


def test_a_restarted_orchestrator_knows_the_reasons_of_placement_from_the_log() -> None:
    record = replace(Record.from_bytes(session_record(DatasetId("d" * 64), "")), rewrites=TRAINING)
    session = info(record=record.to_bytes(), placement=(Location(vnode=VNodeId("tok"), peer=PeerId("p" * 64)),))
    found = _explain_vnode(cast("Any", Restarted(why={"p" * 64: "it is fast"})), session, "tok")
    assert (found["since_log_entry"], found["why"], found["loaded_from"]) == (2, "it is fast", "its initial weights")
    old = _explain_vnode(cast("Any", Restarted()), session, "tok")
    assert old["why"] == "the reason is not in log entry 2, which an older version of DCNR wrote"
    step = _explain_step(cast("Any", Restarted()), replace(session, step=3), 3)
    assert step["placement"] == f"log entry 2: 3 VNodes on {'p' * 12}"


def test_a_node_of_a_session_that_waits_is_nowhere() -> None:
    record = replace(Record.from_bytes(session_record(DatasetId("d" * 64), "")), rewrites=TRAINING)
    places = (Location(vnode=VNodeId("tok"), peer=PeerId("p" * 64)),)
    net: Any = Restarted()
    session = info(record=record.to_bytes(), placement=places, state="waiting", reason="12 MiB more are needed")
    found = _explain_vnode(net, session, "tok")
    assert (found["pnode"], found["was_on"]) == ("", "p" * 64)
    assert found["why"] == "session s waits: 12 MiB more are needed"


@pytest.mark.parametrize(("asked", "vnode"), [("tok", "tok"), ("h1", "stack")])
def test_a_node_of_a_session_that_was_never_placed_is_explained_by_what_that_waits_for(asked: str, vnode: str) -> None:
    record = replace(Record.from_bytes(session_record(DatasetId("d" * 64), "")), rewrites=TRAINING)
    session = info(record=record.to_bytes(), placement=(), state="waiting", reason="1 PNode is too old")
    found = _explain_vnode(cast("Any", Restarted()), session, asked)
    assert (found["vnode"], found["pnode"], found["why"]) == (
        vnode,
        "",
        "session s waits: 1 PNode is too old, and has never been placed",
    )
    assert "computed inside" in found["computed_inside"] or asked == vnode


def test_the_reasons_of_a_placement_are_plain_words() -> None:
    network = analyse(mlp(4, [8], 1).definition())
    offers = replace(node().capabilities, node_types=offered(), features=tuple(FEATURES), gflops=76.0)
    answer = solve(placement_problem(network, network, Recipe(steps=1), [candidate(PeerId("a"), offers, 1 << 30)]))
    assert not isinstance(answer, str)
    (why,) = set(answer.why.values())
    assert "GFLOP" in why
    assert plain_reasons(why) == "its speed and memory fit 100% of the work"
    assert plain_reasons(f"{why}; chosen because it is trusted").endswith(
        "100% of the work; chosen because it is trusted"
    )


def test_spans_are_of_neighbours_alone() -> None:
    order = {VNodeId(name): place for place, name in enumerate("abcdef")}

    def span(names: str) -> str:
        return _span([VNodeId(name) for name in names], order)

    assert [span("a"), span("abc"), span("aef"), span("ace")] == ["a", "3: a to c", "3: a, e to f", "3: a, c, e"]


def test_an_idle_pnode_is_explained_by_its_quarantine() -> None:
    assert _idle(node(quarantine="its results were wrong", quarantine_s=3540.0), ()) == (
        "it is quarantined for 59 min 0 s: its results were wrong"
    )
    assert "no running session needs it" in _idle(node(), [info(state="running")])


@pytest.mark.parametrize(
    ("bytes_per_s", "gflops", "slow"), [(10.0, 1e-4, True), (1e8, 1e-4, False), (10.0, 1e-6, False)]
)
def test_an_idle_pnode_is_explained_by_its_line(bytes_per_s: float, gflops: float, slow: bool) -> None:
    def offer(peer: str, gflops: float) -> Any:
        one = node(upload_bytes_per_s=bytes_per_s, upload_source="measured")
        offers = replace(
            one.capabilities, node_types=offered(), features=tuple(FEATURES), gflops=gflops, memory_bytes=1 << 30
        )
        return replace(
            one, descriptor=replace(one.descriptor, peer=PeerId(peer)), capabilities=offers, memory_free_bytes=1 << 30
        )

    net, idle = MagicMock(), offer("b", gflops)
    net.nodes.return_value = [offer("a", 2e-4 if gflops > 1e-6 else 1e3), idle]
    net.network.return_value = "", mlp(64, [64, 64, 64], 64).definition()
    places = (Location(vnode=VNodeId("x"), peer=PeerId("a")),)
    session = info(state="running", record=session_record(DatasetId("d" * 64), ""), placement=places)
    assert ("the connections are too slow for session s" in _too_slow(net, idle, [session])) == slow


def test_an_idle_pnode_is_explained_by_the_sessions_that_wait() -> None:
    sessions = [info(state="running"), info(state="waiting", reason="no PNode has the portable kernels")]
    assert _idle(node(), sessions) == "session s waits: no PNode has the portable kernels"


def test_a_session_is_explained_by_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    network = MagicMock()
    network.__enter__.return_value.nodes.return_value = ()
    network.__enter__.return_value.session.side_effect = {"mine": MagicMock(**{"info.return_value": info()})}.get
    monkeypatch.setattr("dcnr.cli.explain.open_client", lambda given: network)
    monkeypatch.setattr(
        "dcnr.cli.planning.explanations._explain_vnode", lambda net, session, vnode: {"found": [session.session, vnode]}
    )
    result = CliRunner().invoke(app, ["explain", "head", "--session", "mine", "--json"])
    assert json.loads(result.stdout) == {"found": [info().session, "head"]}


@pytest.mark.parametrize("subject", ["mine", "12345678"])
def test_a_session_says_who_is_left_out_and_why(subject: str, monkeypatch: pytest.MonkeyPatch) -> None:
    session = replace(info(state="running"), session="12345678ab", name="mine", left_out="it leaves out a guest")
    net = MagicMock()
    net.__enter__.return_value, net.sessions.return_value = net, [session]
    net.nodes.return_value = [replace(node(), leaving=True)]
    monkeypatch.setattr("dcnr.cli.explain.open_client", lambda given: net)
    monkeypatch.setattr("dcnr.cli.planning.explanations.explain_model", lambda net, name: None)
    monkeypatch.setattr("dcnr.cli.planning.explanations._explain_vnode", MagicMock(side_effect=UnknownName("no VNode")))
    explained = json.loads(CliRunner().invoke(app, ["explain", subject, "--json"]).stdout)
    assert (explained["session"], explained["readers"]) == (session.session, session.left_out)
    assert explained["unused"].startswith(f"{node().descriptor.peer}: it is paused")


def test_no_redundancy_is_planned_where_training_refuses_it(monkeypatch: pytest.MonkeyPatch) -> None:
    network = MagicMock()
    network.__enter__.return_value.charters.side_effect = Refused(NO_COMMUNITY)
    network.__enter__.return_value.nodes.return_value = ()
    monkeypatch.setattr("dcnr.cli.plan.open_client", lambda given, name: network)
    plan = ["plan", str(EXAMPLES / "mlp.yaml")]
    assert NO_COMMUNITY in CliRunner().invoke(app, [*plan, "--redundancy", "2"]).stderr
    assert NO_COMMUNITY not in CliRunner().invoke(app, plan).stderr


def test_a_plan_leaves_out_pnodes_that_get_nothing_new(monkeypatch: pytest.MonkeyPatch) -> None:
    """Such as one that its owner has paused."""
    here = node("a" * 40)
    offers = replace(here.capabilities, node_types=offered(), features=tuple(FEATURES), gflops=10.0)
    here = replace(here, capabilities=offers, memory_free_bytes=1 << 30)
    paused = replace(
        here,
        descriptor=replace(here.descriptor, peer=PeerId("b" * 40)),
        capabilities=replace(offers, gflops=1000.0),
        leaving=True,
    )
    network = MagicMock()
    network.__enter__.return_value.nodes.return_value = (here, paused)
    monkeypatch.setattr("dcnr.cli.plan.open_client", lambda given, name: network)
    assert {stage["pnode"] for stage in told("plan", str(EXAMPLES / "mlp.yaml"))["stages"]} == {"a" * 40}
    assert _idle(paused, ()) == "it is paused, drained or about to end: nothing is placed on it"


def test_a_plan_says_from_which_batch_more_pnodes_help(tmp_path: Path) -> None:
    pnodes = tmp_path / "pnodes.yaml"
    pnodes.write_text("".join(f"- {{name: p{n}, memory: 8GiB, gflops: 50, link: 100M}}\n" for n in range(4)))
    plan = ("plan", str(EXAMPLES / "gpt-demo.yaml"), "--pnodes", str(pnodes))
    small = told(*plan, "--microbatches", "4", "--batch-size", "16")["shared"]
    count = small["faster_from_microbatches"]
    assert count > 4
    assert (
        f"--microbatches {count} --batch-size {4 * count}"
        in dcnr(*plan, "--microbatches", "4", "--batch-size", "16").stdout
    )
    large = told(*plan, "--microbatches", str(count), "--batch-size", str(4 * count))
    assert large["shared"]["step_s"] < large["step_s"]
    assert set(large["shared"]["microbatches"]) == {f"p{n}" for n in range(4)}
