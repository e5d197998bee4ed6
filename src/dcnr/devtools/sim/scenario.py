"""Everything that a seed determines: the model, the recipe, the processes, and the faults that will happen."""

from __future__ import annotations

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, cast

from dcnr.base.limits import Limits
from dcnr.devtools.sim.driver import Conditions
from dcnr.devtools.sim.store import StoreQuirks
from dcnr.errors import InvalidNetwork, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph, Symbol
from dcnr.model.graph import Definition
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe.recipe import MIXED, Recipe
from dcnr.model.rewrite import rewritten
from dcnr.model.templates import gpt, mlp

_LORA_SHARE = 0.5
"""Share of the seeds that begin with a release whose sessions train LoRA adapters, on any base."""
_INT8_SHARE = 0.25
"""Share of the seeds that begin with a release whose sessions train LoRA adapters on an int8 base."""
_ON_INT8_BASE = 2
"""Value of the switch ``lora`` that selects an int8 base."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScenarioFault:
    """One fault of a scenario. ``trigger``: ``step`` (opened), ``entry``, ``rollback``, ``acquire`` or ``verdict`` (durable), ``token``,
    or ``time``; ``when``: its number, or microseconds. ``first`` and ``second`` pick processes (modulo their number)."""

    kind: str
    trigger: str
    when: int
    delay_us: int
    first: int
    second: int
    duration_us: int
    coin: bool

    def __str__(self) -> str:
        when = f"{self.when / 1e6:.3f} s" if self.trigger == "time" else f"{self.trigger} {self.when}"
        return f"{self.kind} at {when} + {self.delay_us / 1e6:.3f} s, for {self.duration_us / 1e6:.3f} s"


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario(Conditions):
    """Everything that a seed determines before the world starts."""

    definition: Definition
    recipe: Recipe
    context: int
    pnodes: int
    orchestrators: int
    classes: int
    speeds: tuple[float, ...]
    memory_share: float
    """Memory of each simulated PNode, as a multiple of the least with which all of them together can hold one session; 0 = plenty."""
    not_finite: bool
    faults: tuple[ScenarioFault, ...]
    scatter: bool
    """Whether placements are random instead of computed, because no placement may influence a bit."""
    breaks_us: tuple[int, ...]
    """Times at which a link breaks and can be opened again at once, which must only cost repeated messages."""
    second: Recipe | None = None
    """Recipe of a second concurrent session with the same model on the same PNodes."""
    separate_owners: bool = False
    """Whether the second session's client first contacts another orchestrator than the first one's, so that the owners differ."""
    clocks_ppm: tuple[int, ...] = ()
    """Drift of each process's monotonic clock in parts per million, orchestrators first; empty = none."""
    unix_s: tuple[float, ...] = ()
    """Each simulated orchestrator's wall clock at the start of the simulation, in Unix seconds."""
    community: bool = False
    """Whether the processes form a community, in which PNodes only obey signed epochs."""
    bucket: bool = False
    """Whether the store is a bucket, on which the leases of a community are slow while no session runs."""
    trusted: int = 0
    """Number of PNodes, counted from the last one, that an operator of the community certifies; 0 = as few as the sessions need."""
    guests: int = 0
    """Number of a community's untrusted PNodes, counted from the first, that are guests'. Each of the others belongs to a member."""
    auditors_only: bool = False
    """Whether random placements leave out the trusted PNodes, if there are others."""
    public: bool = False
    """Whether the dataset is marked as public."""
    released: bool = False
    """Whether sessions begin with the weights of releases, which are those that would follow from their seeds."""
    questions: int = 0
    """Number of inference requests for another model, which the same PNodes serve."""
    machines: tuple[tuple[bool, str], ...] = ()
    """For each PNode of :func:`with_mixed_machines`: whether it offers the portable class, and the name of its GPU ('' = none)."""
    older: int = 0
    """Number of further PNodes without native kernels. They are fast, and no fault strikes them."""
    liars: tuple[tuple[int, str], ...] = ()
    """Index and kind (:data:`dcnr.pnode.audit.misbehaving.KINDS`) of each PNode that misbehaves on purpose. No seed has any by itself.
    Values that differ from the oracle's are then no violation, but counted (``wrong`` in the stats)."""
    liars_passed: int = 0
    """Number of audits that each liar has passed in an earlier session."""

    @property
    def recipes(self) -> tuple[Recipe, ...]:
        """The recipe of each session."""
        return (self.recipe,) if self.second is None else (self.recipe, self.second)


def data_parallel(plan: Scenario) -> Scenario:
    """Return the scenario with data-parallel sessions, which have four times as many microbatches."""

    def whole(recipe: Recipe) -> Recipe:
        count = recipe.microbatches * 4
        return replace(recipe, gradient_bits=8, microbatches=count, batch_size=recipe.rows * count)

    # Small limits, so that even a few PNodes and a tiny model get shards and reduction trees.
    draw = random.Random(f"adders {plan.recipe.seed}")
    limits = replace(
        plan.limits,
        shard_values=draw.choice((40, 100, plan.limits.shard_values)),
        direct_senders_most=draw.choice((0, 1, plan.limits.direct_senders_most)),
        reducer_fan_in=draw.choice((2, 3, plan.limits.reducer_fan_in)),
    )
    second = None if plan.second is None else whole(plan.second)
    return replace(plan, recipe=whole(plan.recipe), second=second, limits=limits)


def with_contributor_faults(plan: Scenario) -> Scenario:
    """Return the :func:`data_parallel` scenario with more steps and PNodes. Some join late, leave or straggle for a time, and updaters are
    lost. Half of the sessions have a delay."""
    draw = random.Random(f"contributors {plan.recipe.seed}")
    pnodes, steps = plan.pnodes + draw.randint(0, 3), plan.recipe.steps * draw.choice((1, 1, 3))
    kinds = ("join", "leave", "slow", "updater")
    more = (replace(_fault(draw, steps), kind=draw.choice(kinds)) for _ in range(draw.randint(1, 4)))
    # A session may wait for the PNode that joins, so its steps cannot be the trigger.
    faults = [replace(f, trigger="time", when=f.duration_us) if f.kind == "join" else f for f in more]
    return replace(
        data_parallel(replace(plan, recipe=replace(plan.recipe, steps=steps, delay=plan.recipe.seed % 2))),
        pnodes=pnodes,
        speeds=(*plan.speeds, *(draw.choice((1.0, 1.5, 4.0)) for _ in range(pnodes - plan.pnodes))),
        trusted=draw.randint(pnodes if plan.memory_share else 1, pnodes) if plan.community else 0,
        faults=(*plan.faults, *faults),
        limits=replace(plan.limits, updater_patience_s=draw.choice((3.0, 30.0))),
    )


def with_mixed_machines(plan: Scenario) -> Scenario:
    """Return the scenario of :func:`with_contributor_faults` on three CPU types, most with the portable class and some with a GPU, which
    may fail. Half of them are communities, and two thirds have mixed sessions."""
    draw = random.Random(f"machines {plan.recipe.seed}")
    plan = with_contributor_faults(replace(plan, community=draw.random() < 0.5, classes=3, memory_share=0.0))
    exact = draw.choice(("best", MIXED, MIXED))
    return replace(
        plan,
        recipe=replace(plan.recipe, exact="best" if plan.recipe.int8_base else exact),
        machines=tuple((draw.random() < 0.7, draw.choice(("", "", "", "GPU", "5"))) for _ in range(plan.pnodes)),
    )


def with_liar(plan: Scenario) -> Scenario:
    """Return the scenario in a community with a liar that may have a low audit rate, and an owner that dies after the first verdict. In
    half of them the liar then leaves."""
    draw = random.Random(f"liar {plan.recipe.seed}")
    death = replace(_fault(draw, 1), kind="orchestrator", trigger="verdict", when=1, first=0, second=1)
    death = replace(death, delay_us=draw.choice((0, 0, draw.randint(0, 100_000))))
    faults = [death, replace(death, kind="crash", duration_us=30_000_000)][: draw.choice((1, 2))]
    pnodes = max(plan.pnodes, 2)
    return replace(
        plan,
        community=True,
        pnodes=pnodes,
        speeds=(1.0,) * pnodes,
        trusted=draw.randint(1, pnodes - 1),
        liars=((0, "scaled"),),
        liars_passed=draw.choice((0, 3, 6)),
        classes=1,
        memory_share=0.0,
        scatter=True,
        not_finite=False,
        second=None,
        recipe=replace(plan.recipe, steps=12, checkpoint_every=2),
        limits=replace(plan.limits, idle_audit_wait_s=0.0, idle_audit_wait_share=0.0),
        faults=(*plan.faults, *faults),
    )


def with_guests(plan: Scenario) -> Scenario:
    """Return the scenario in a community with guests' and members' machines, whose dataset is private in two of three seeds. In half of
    them, the owner of a machine is removed."""
    draw = random.Random(f"guests {plan.recipe.seed}")
    pnodes = plan.pnodes if plan.memory_share else plan.pnodes + draw.randint(1, 2)
    guests = draw.randint(0, pnodes // 2)
    removal = replace(_fault(draw, plan.recipe.steps), kind="remove", first=guests)
    return replace(
        plan,
        community=True,
        pnodes=pnodes,
        speeds=(*plan.speeds, *(1.0,) * (pnodes - plan.pnodes)),
        guests=guests,
        public=draw.random() < 1 / 3,
        faults=(*plan.faults, removal) if draw.random() < 0.5 else plan.faults,
    )


def with_lora(plan: Scenario) -> Scenario:
    """Return the scenario with sessions that train LoRA adapters on the frozen weights of releases."""
    lora = LoRA(rank=2)
    try:
        rewritten(analyse(plan.definition), [lora])
    except InvalidNetwork:  # It has no layer to adapt.
        plan = replace(plan, definition=mlp(4, [4, 4], 4).definition())
    second = None if plan.second is None else replace(plan.second, lora=lora)
    return replace(plan, released=True, recipe=replace(plan.recipe, lora=lora), second=second)


def with_int8_base(plan: Scenario) -> Scenario:
    """Return the scenario of :func:`with_lora` with an int8 base, and so with a language model. Its PNodes have several CPU types, and
    some further ones lack the native kernels."""
    draw = random.Random(f"int8 base {plan.recipe.seed}")

    def on_int8(recipe: Recipe) -> Recipe:
        return replace(recipe, lora=LoRA(rank=2, base_precision=INT8), exact="best", columns=(), eval_top_k=2)

    return replace(
        plan,
        definition=gpt(layers=draw.randint(1, 2), dim=4, heads=1, vocab=8, context=4).definition(),
        context=4,
        released=True,
        recipe=on_int8(plan.recipe),
        second=None if plan.second is None else on_int8(plan.second),
        classes=3,
        older=draw.choice((0, 1, 2)),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Only:
    """A subset of a seed's scenario, as given to ``--only``: ``faults=0+3,pnodes=2,breaks=0``; '' = the complete scenario."""

    faults: tuple[int, ...] | None = None
    """Indexes of the scenario's faults that a reduced simulator run keeps; ``None`` = all."""
    pnodes: int | None = None
    orchestrators: int | None = None
    steps: int | None = None
    breaks: int | None = None
    """Switch of a reduced simulator run: 0 turns off the scenario's additional link breaks."""
    habits: int | None = None
    """Switch of a reduced simulator run: 0 turns off the store's failed calls, late writes and stale lists."""
    clocks: int | None = None
    """Switch of a reduced simulator run: 0 turns off clock drift."""
    nonfinite: int | None = None
    """Switch of a reduced simulator run: 0 turns off the injection of non-finite weights."""
    second: int | None = None
    """Switch of a reduced simulator run: 0 turns off the second session."""
    questions: int | None = None
    """Upper limit on the number of inference requests in a reduced simulator run."""
    contributors: int | None = None
    """Switch of a simulator run: 1 selects the data-parallel variant of the scenario, :func:`with_contributor_faults`."""
    mixed: int | None = None
    """Switch of a simulator run: 1 selects the variant with several CPU types and GPUs, :func:`with_mixed_machines`."""
    lora: int | None = None
    """Switch of a simulator run: 1 makes the sessions of every seed train LoRA adapters, :func:`with_lora`; 2 on an int8 base."""
    liar: int | None = None
    """Switch of a simulator run: 1 adds a liar, and kills the owner after its verdict, :func:`with_liar`."""
    guests: int | None = None
    """Switch of a simulator run: 1 makes every seed a community with guests and members, :func:`with_guests`."""

    @classmethod
    def parse(cls, text: str) -> Only:
        """Parse the text of ``--only``. Raises :class:`UsageError`."""
        values: dict[str, Any] = {}
        for part in filter(None, text.split(",")):
            name, _, value = part.partition("=")
            numbers = [] if (name, value) == ("faults", "none") else value.split("+")
            known = name in cls.__dataclass_fields__ and name not in values
            if not known or not all(n.isdecimal() for n in numbers) or (name != "faults" and len(numbers) != 1):
                names = ", ".join(cls.__dataclass_fields__)
                raise UsageError(f"found {part!r}; expected NAME=NUMBER, or faults=0+3 or faults=none, of {names}")
            values[name] = tuple(map(int, numbers)) if name == "faults" else int(value)
        return cls(**values)

    def __str__(self) -> str:
        shown = []
        for name in self.__dataclass_fields__:
            value = getattr(self, name)
            if name == "faults" and value is not None:
                shown.append(f"faults={'+'.join(map(str, value)) or 'none'}")
            elif value is not None:
                shown.append(f"{name}={value}")
        return ",".join(shown)

    def of(self, plan: Scenario) -> Scenario:
        """Return the scenario reduced to this subset. Counts never exceed the scenario's own."""
        if self.guests:
            plan = with_guests(plan)
        if self.mixed:
            plan = with_mixed_machines(plan)
        elif self.contributors:
            plan = with_contributor_faults(plan)
        if self.lora == _ON_INT8_BASE:
            plan = with_int8_base(plan)
        elif self.lora:
            plan = with_lora(plan)
        if self.liar:
            plan = with_liar(plan)
        least = {n: max(1, min(getattr(self, n) or whole, whole)) for n, whole in _sizes(plan).items()}
        faults = plan.faults
        return replace(
            plan,
            faults=faults if self.faults is None else tuple(faults[i] for i in self.faults if i < len(faults)),
            pnodes=least["pnodes"],
            orchestrators=least["orchestrators"],
            recipe=replace(plan.recipe, steps=least["steps"]),
            second=None
            if plan.second is None or self.second == 0
            else replace(plan.second, steps=min(least["steps"], plan.second.steps)),
            breaks_us=() if self.breaks == 0 else plan.breaks_us,
            store_quirks=StoreQuirks() if self.habits == 0 else plan.store_quirks,
            clocks_ppm=() if self.clocks == 0 else plan.clocks_ppm,
            not_finite=plan.not_finite and self.nonfinite != 0,
            questions=plan.questions if self.questions is None else min(self.questions, plan.questions),
        )

    def smaller(self, plan: Scenario) -> Iterator[Only]:
        """Yield the subsets that are one element smaller, the most informative first. ``plan``: the complete scenario."""
        now = self.of(plan)
        kept = tuple(range(len(now.faults))) if self.faults is None else self.faults
        if kept:
            yield replace(self, faults=())
        for index in reversed(kept):
            yield replace(self, faults=tuple(i for i in kept if i != index))
        if now.breaks_us:
            yield replace(self, breaks=0)
        if now.store_quirks != StoreQuirks():
            yield replace(self, habits=0)
        if now.clocks_ppm:
            yield replace(self, clocks=0)
        if now.not_finite:
            yield replace(self, nonfinite=0)
        if now.second is not None:
            yield replace(self, second=0)
        if now.questions:
            yield replace(self, questions=0)
            yield replace(self, questions=now.questions // 2)
        for name, size in _sizes(now).items():
            for less in dict.fromkeys((1, size // 2, size - 1)):
                if 0 < less < size:
                    yield replace(self, **cast(Any, {name: less}))


def _sizes(plan: Scenario) -> dict[str, int]:
    return {"orchestrators": plan.orchestrators, "pnodes": plan.pnodes, "steps": plan.recipe.steps}


PROMPT_US = 100_000
"""Largest latency with which a broken link is opened again well within ``link_grace_s``."""

KINDS = {
    "crash": 6, "orchestrator": 3, "pause": 3, "pause_orchestrator": 1, "break": 4, "cut": 2, "cut_orchestrator": 2,
    "store": 2, "compute": 2, "leave": 2, "stop": 1, "stop_resume": 2, "damage": 1,
}  # fmt: skip
"""Kinds of faults, with the relative frequency of each."""


def _branching() -> Graph:
    """Build a model with two losses, a shared trunk, an explicit broadcast, and a frozen branch."""
    graph = Graph("branching")
    x = graph.input("x", [4], "float32")
    trunk = graph.relu(graph.linear(x, out_dim=4, id="trunk"), id="trunk_relu")
    first, second, third = graph.broadcast(trunk, num_outputs=3, id="split")
    left = graph.linear(first, out_dim=4, id="left")
    right = graph.linear(second, out_dim=4, id="right")
    frozen = graph.layernorm(third, trainable=False, id="frozen")
    graph.cost("mse", graph.linear(left + frozen, out_dim=4, id="head_a"), target="y", weight=0.7, id="cost_a")
    graph.cost("mse", graph.linear(right, out_dim=4, id="head_b"), target="z", weight=0.3, id="cost_b")
    return graph


def _random(draw: random.Random) -> Graph:
    """A random acyclic graph: implicit fan-out, residuals, ties, colocation."""
    graph = Graph("random")
    layers: list[Symbol] = [graph.input("x", [4], "float32")]
    alias = False
    for number in range(draw.randint(3, 8)):
        source = draw.choice(layers[-3:])
        kind = draw.choice(("linear", "linear", "linear", "relu", "layernorm", "add", "tied"))
        if kind == "add" and len(layers) > 2:
            made = graph.add(layers[-1], draw.choice(layers[1:-1]), id=f"n{number}")
        elif kind == "relu":
            made = graph.relu(source, id=f"n{number}")
        elif kind == "layernorm":
            made = graph.layernorm(source, trainable=draw.random() < 0.8, id=f"n{number}")
        elif kind == "tied" and alias:
            made = graph.linear(source, tie="shared", bias=False, id=f"n{number}")
        elif kind == "tied":
            made = graph.linear(source, out_dim=4, bias=False, alias="shared", id=f"n{number}")
            alias = True
        else:
            made = graph.linear(source, out_dim=4, id=f"n{number}")
        layers.append(made)
    head = graph.linear(layers[-1], out_dim=4, id="head")
    graph.cost("mse", head, target="y", id="cost")
    return graph


def _network(draw: random.Random) -> tuple[Definition, int]:
    """Draw a model definition, and the context length of its dataset (0 for columns)."""
    kind = draw.choice(("mlp", "gpt", "branching", "random", "random"))
    if kind == "gpt":
        graph = gpt(layers=draw.randint(1, 3), dim=4, heads=1, vocab=8, context=4, dropout=draw.choice((0.0, 0.1)))
        return graph.definition(), 4
    if kind == "mlp":
        return mlp(4, [4] * draw.randint(1, 4), 4).definition(), 0
    graph = _branching() if kind == "branching" else _random(draw)
    return graph.definition(), 0


def scenario(seed: int) -> Scenario:
    """Draw the scenario of a seed, as a pure function of it."""
    draw = random.Random(f"scenario {seed}")
    definition, context = _network(draw)
    microbatches = draw.choice((1, 1, 2, 2, 3, 4))
    steps = draw.randint(3, 10)
    recipe = Recipe(
        steps=steps,
        batch_size=microbatches * draw.choice((1, 2)),
        microbatches=microbatches,
        seed=draw.getrandbits(16),
        clip_norm=draw.choice((0.0, 1.0, 1.0, 30.0)),
        checkpoint_every=draw.choice((0, 1, 2, 3, 5)),
        eval_every=draw.choice((0, 0, 2, 3)),
        eval_batches=draw.choice((1, 2)),
        eval_top_k=2 if context else 0,
    )
    pnodes = draw.choice((1, 2, 2, 3, 3, 4, 5))
    count = draw.choice((0, 1, 1, 2, 2, 3, 4, 6))
    faults = tuple(_fault(draw, steps) for _ in range(count))
    not_finite = draw.random() < 0.03
    latency_us = draw.choice(((100, 2_000), (100, 2_000), (100, 50_000), (5_000, 80_000), (1_000, 200_000)))
    memory_share = draw.choice((0.0, 0.0, 0.0, 1.2))
    breaks_us: list[int] = []
    if draw.random() < 0.4 and latency_us[1] <= PROMPT_US:
        # Opening a link takes several round trips. Links that break again before that are effectively cut.
        prompt = latency_us[1] <= 2_000
        at_us, mean_us = 300_000, draw.choice((30_000, 100_000, 500_000) if prompt else (500_000, 1_000_000))
        for _ in range(draw.randint(5, 30)):
            at_us += int(draw.expovariate(1.0) * mean_us) + 1
            breaks_us.append(at_us)
    plan = Scenario(
        definition=definition,
        recipe=recipe,
        context=context,
        pnodes=pnodes,
        orchestrators=1,
        classes=draw.choice((1, 1, 1, 2)),
        speeds=tuple(draw.choice((1.0, 1.0, 1.5, 4.0)) for _ in range(pnodes)),
        memory_share=memory_share,
        latency_us=latency_us,
        store_delay_us=draw.choice(((200, 2_000), (5_000, 60_000))),
        store_quirks=StoreQuirks(failure_share=draw.choice((0.0, 0.0, 0.05, 0.2))),
        compute_us=draw.choice(((200, 2_000), (1_000, 30_000), (20_000, 200_000))),
        not_finite=not_finite,
        faults=faults,
        scatter=memory_share == 0 and draw.random() < 0.7,
        breaks_us=tuple(breaks_us),
        limits=Limits(
            transfer_timeout_s=60.0,
            serving_ttl_s=20.0,
            audit_silence_s=20.0,
            recover_wait_s=draw.choice((5.0, 30.0)),
            peer_snapshot_least_s=draw.choice((0.02, 0.1, 1.0)),
            peer_snapshot_cost_factor=draw.choice((0.0, 50.0)),
            peer_snapshot_retry_s=0.5,
            commit_least_s=random.Random(f"commits {seed}").choice((0.5, 30.0)),
            rebalance_every_s=random.Random(f"rebalance {seed}").choice((0.5, 10.0)),
            rebalance_steps=1,
            move_cost_s=0.01,
        ),
    )
    # Draw this last, so that the other values of a seed do not change.
    later = random.Random(f"orchestrators {seed}")
    plan = replace(plan, orchestrators=later.choice((1, 2, 2, 3)))
    if plan.orchestrators > 1 and later.random() < 0.5:
        plan = replace(plan, faults=(*plan.faults, *_failover(later)))
    plan = replace(plan, recipe=replace(recipe, clip_scope=draw.choice(("network", "network", "network", "vnode"))))
    plan = replace(plan, community=random.Random(f"community {seed}").random() < 0.1)
    plan = replace(plan, released=random.Random(f"released {seed}").random() < 0.1)
    plan = _leavers(seed, _disks(seed, _clocks(seed, _split_brain(seed, _store(seed, plan)))))
    plan = _inference_requests(seed, _columns(seed, _second(seed, plan)))
    if plan.community and random.Random(f"s3 {seed}").random() < 0.5:
        plan = on_a_bucket(seed, plan)
    share = random.Random(f"lora {seed}").random() if plan.released else 1.0
    if share < _INT8_SHARE:
        return with_int8_base(plan)
    return with_lora(plan) if share < _LORA_SHARE else plan


def on_a_bucket(seed: int, plan: Scenario) -> Scenario:
    """Return the scenario as a community on a bucket. Its leases become slow so soon that sessions begin and resume under slow ones."""
    idle_after_s = random.Random(f"bucket {seed}").choice((0.0, 0.0, 1.0))
    return replace(plan, community=True, bucket=True, limits=replace(plan.limits, idle_after_s=idle_after_s))


def _inference_requests(seed: int, plan: Scenario) -> Scenario:
    """Add inference requests in every sixth seed with enough memory, and in two of three communities. Up to three kills strike a replica
    that is serving one."""
    draw = random.Random(f"questions {seed}")
    if plan.memory_share or draw.random() >= (2 / 3 if plan.community else 1 / 6):
        return plan
    struck = (
        replace(_fault(draw, plan.recipe.steps), kind="answering", trigger="token", when=draw.randint(1, 60))
        for _ in range(draw.randint(0, 3))
    )
    return replace(plan, questions=draw.randint(2, 9), faults=(*plan.faults, *struck))


def _columns(seed: int, plan: Scenario) -> Scenario:
    """In every third seed without text, make each session read other columns than the model file names."""
    draw = random.Random(f"columns {seed}")
    if plan.context or draw.random() >= 1 / 3:
        return plan

    def mapped(recipe: Recipe) -> Recipe:
        return replace(recipe, columns=(("x", draw.choice("yz")), ("y", draw.choice("xz"))))

    second = None if plan.second is None else mapped(plan.second)
    return replace(plan, recipe=mapped(plan.recipe), second=second)


def _second(seed: int, plan: Scenario) -> Scenario:
    """Every eighth seed has two sessions of half the length, on PNodes with memory for both, for one, or perhaps for both. With
    memory for one, every other seed loses a PNode for some time, so that both wait."""
    draw = random.Random(f"second {seed}")
    if draw.random() >= 1 / 8:
        return plan
    microbatches = draw.choice((1, 2, 3))
    recipe = replace(plan.recipe, steps=min(plan.recipe.steps, draw.randint(3, 4)))
    second = replace(
        recipe,
        steps=draw.randint(2, 4),
        batch_size=microbatches * draw.choice((1, 2)),
        microbatches=microbatches,
        seed=recipe.seed + 1,
        clip_norm=draw.choice((0.0, 1.0)),
        checkpoint_every=draw.choice((0, 1, 2)),
    )
    memory_share = draw.choice((0.0, 1.2, 1.2, 2.4))
    faults = tuple(
        replace(fault, when=1 + fault.when % recipe.steps) if fault.trigger == "step" else fault
        for fault in plan.faults
    )
    separate_owners = draw.random() < 0.5
    if memory_share == 1.2 and draw.random() < 0.5:
        lost = replace(_fault(draw, recipe.steps), kind="crash", trigger="step", when=1 + draw.randrange(recipe.steps))
        faults = (*faults, replace(lost, duration_us=draw.randint(1_500_000, 4_000_000)))
    return replace(
        plan,
        recipe=recipe,
        second=second,
        separate_owners=separate_owners,
        faults=faults,
        memory_share=memory_share,
        scatter=plan.scatter and memory_share == 0,
    )


def _disks(seed: int, plan: Scenario) -> Scenario:
    """In every third seed, make writing a state so slow that it is not done before the next. In every sixth, fill a disk for some time."""
    draw = random.Random(f"disks {seed}")
    slow_us = draw.choice((100_000, 500_000, 1_500_000))
    if draw.random() < 1 / 3:
        plan = replace(plan, keep_us=(20_000, slow_us))
    full = replace(_fault(draw, plan.recipe.steps), kind="full")
    return replace(plan, faults=(*plan.faults, full)) if draw.random() < 1 / 6 else plan


def _leavers(seed: int, plan: Scenario) -> Scenario:
    """In every sixth seed a PNode is drained for some time, in half of them from the first step on and without other faults."""
    draw = random.Random(f"leavers {seed}")
    if draw.random() >= 1 / 6:
        return plan
    drained = replace(_fault(draw, plan.recipe.steps), kind="drain")
    if draw.random() < 0.5:
        return replace(plan, faults=(*plan.faults, drained))
    drained = replace(drained, trigger="step", when=1, duration_us=30_000_000)
    return replace(plan, faults=(drained,), breaks_us=(), recipe=replace(plan.recipe, steps=max(12, plan.recipe.steps)))


def _store(seed: int, plan: Scenario) -> Scenario:
    """Add late writes, stale lists and read-only periods to the store, each in a third of the seeds."""
    draw = random.Random(f"store {seed}")
    ghosts, lags, closes = (draw.random() < 1 / 3 for _ in range(3))
    habits = replace(
        plan.store_quirks,
        ghost_share=draw.choice((0.05, 0.3)) if ghosts else 0.0,
        ghost_us=draw.choice((1_000_000, 8_000_000)),
        list_lag_us=draw.choice((500_000, 4_000_000)) if lags else 0,
    )
    closed = [replace(_fault(draw, plan.recipe.steps), kind="read_only") for _ in range(draw.choice((1, 1, 2)))]
    return replace(plan, store_quirks=habits, faults=(*plan.faults, *closed) if closes else plan.faults)


def _split_brain(seed: int, plan: Scenario) -> Scenario:
    """Add a split brain: the owner is paused or loses the store while its PNodes still reach it; on its return, so does its successor."""
    draw = random.Random(f"duel {seed}")
    if plan.orchestrators == 1 or draw.random() < 2 / 3:
        return plan
    kinds = ("pause_orchestrator", "cut_store")
    first = replace(
        _fault(draw, plan.recipe.steps),
        kind=draw.choice(kinds),
        trigger="step",
        when=draw.randint(1, plan.recipe.steps),
        duration_us=draw.randint(4_000_000, 9_000_000),
    )
    second = replace(
        _fault(draw, plan.recipe.steps),
        kind=draw.choice(kinds),
        trigger="acquire",
        when=2,
        delay_us=draw.choice((0, draw.randint(0, 500_000), draw.randint(0, 4_000_000))),
        duration_us=draw.randint(4_000_000, 12_000_000),
    )
    return replace(plan, faults=(*plan.faults, first, second))


def _clocks(seed: int, plan: Scenario) -> Scenario:
    """In half of the seeds clocks are up to 1 % fast or slow; in all of them wall clocks are up to 30 days off."""
    draw = random.Random(f"clocks {seed}")
    off_s = 30 * 86_400.0
    drift = draw.random() < 0.5
    processes = plan.orchestrators + plan.pnodes
    return replace(
        plan,
        clocks_ppm=tuple(draw.randint(-10_000, 10_000) for _ in range(processes)) if drift else (),
        unix_s=tuple(1.8e9 + draw.uniform(-off_s, off_s) for _ in range(plan.orchestrators)),
    )


def _failover(draw: random.Random) -> tuple[ScenarioFault, ...]:
    """Draw two faults: the owner dies, and another fault hits during the failover."""
    first = replace(
        _fault(draw, 3), kind="orchestrator", trigger="step", duration_us=draw.randint(6_000_000, 15_000_000)
    )
    second = replace(
        _fault(draw, 3),
        kind=draw.choice(("orchestrator", "pause_orchestrator", "pause_orchestrator", "cut_orchestrator", "crash")),
        trigger="acquire",
        when=2,
        delay_us=draw.randint(0, 200_000),
        duration_us=draw.choice((draw.randint(100_000, 3_000_000), draw.randint(6_000_000, 15_000_000))),
    )
    return first, second


def _fault(draw: random.Random, steps: int) -> ScenarioFault:
    kind = draw.choices(list(KINDS), list(KINDS.values()))[0]
    trigger = draw.choice(("step", "step", "entry", "entry", "rollback", "time"))
    when = {
        "step": draw.randint(1, steps),
        "entry": draw.randint(1, 3 + steps),
        "rollback": draw.choice((1, 1, 2)),
        "time": draw.randint(0, 5_000_000),
    }
    duration = draw.choice(
        (draw.randint(1_000, 300_000), draw.randint(300_000, 3_000_000), draw.randint(6_000_000, 15_000_000))
    )
    return ScenarioFault(
        kind=kind,
        trigger=trigger,
        when=when[trigger],
        delay_us=draw.choice((0, draw.randint(0, 20_000), draw.randint(0, 500_000))),
        first=draw.getrandbits(8),
        second=draw.getrandbits(8),
        duration_us=duration,
        coin=draw.random() < 0.5,
    )
