"""Answers of PNodes: what a client does when they are lost, silent or full, and when the weights change."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dcnr.base.limits import Limits
from dcnr.client.connect import AsyncClient
from dcnr.client.inference import Answers, choose_generator
from dcnr.client.replicas import analysed, expected_context
from dcnr.community.trust.readers import TRUSTED_DATA
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.errors import NoCapacity, Refused, Unavailable, UnknownName, Unreachable, UsageError
from dcnr.gateway.text_models import CachedGenerator, ModelClient, TextModel, TextModels
from dcnr.ids import NetworkId, PeerId, SessionId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.requests import CONSTRAINTS
from dcnr.model.templates import gpt
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import NOT_SERVING
from tests import small_qwen3
from tests.client.fake import FakeNetwork

QUICK = Limits(
    redial_first_s=0.0, redial_most_s=0.2, response_silence_s=0.2, client_patience_s=1.0, serving_retry_s=0.2
)
MODEL = canonical_json(analyse(gpt(layers=1, dim=8, heads=2, vocab=90, context=40).definition()).definition)
PROMPT = (5, 6, 7)


def replica(name: str, **changed: Any) -> m.Replica:
    values = {
        "serving": "weights", "peer": PeerId(name), "addresses": (name,), "token": f"{name}'s", "serving_class": "c",
        "state": "ready", "progress": 1.0, "tokens_per_s": 10.0, "open": 0, "waiting": 0, "latency_s": 0.0,
    }  # fmt: skip
    return m.Replica(**values | changed)


def drawn(text: Sequence[int], seed: int) -> int:
    """The next token, which depends on all tokens before it."""
    return hashlib.sha256(repr((list(text), seed)).encode()).digest()[0] % 90


class Network(FakeNetwork):
    """PNodes that all answer the same. ``breaks``: by name, how many tokens each question gets there before the error."""

    def __init__(self, *replicas: m.Replica, reason: str = "") -> None:
        super().__init__()
        self.questions: list[tuple[str, m.Ask]] = []
        self.breaks: dict[str, list[tuple[int, Exception | None]]] = {}
        self.ended: list[str] = []
        self._news = asyncio.Event()
        self.tell(*replicas, reason=reason)

    def tell(
        self,
        *replicas: m.Replica,
        reason: str = "",
        session: str = "s",
        tokenizer: str = "",
        distrusted: tuple[str, ...] = (),
    ) -> None:
        self.replicas = m.Replicas(
            target="it", release="", session=SessionId(session), step=1, network=NetworkId("n"), tokenizer=tokenizer, context=40,
            definition=MODEL, description=b"", replicas=replicas, reason=reason,
            distrusted=tuple(map(PeerId, distrusted)),
        )  # fmt: skip
        self._news.set()
        self._news = asyncio.Event()

    async def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        self.asked.append(message)
        while True:
            yield self.replicas
            await self._news.wait()

    async def answer(self, addresses: Sequence[str], question: m.Ask) -> AsyncIterator[m.Answered]:
        (name,) = addresses
        self.questions.append((name, question))
        left, error = self.breaks[name].pop(0) if self.breaks.get(name) else (1000, None)
        text, given = list(question.prompt), question.given
        try:
            if question.prompt_logprobs:
                for token in question.prompt[1:]:
                    yield m.Answered(prompt_logprobs=(m.TokenLogprobs(token=token, logprob=-1.0),))
            if not question.max_tokens:
                yield m.Answered(finish="length")
            while given < question.max_tokens:
                if not left:
                    if error is None:
                        await asyncio.Event().wait()
                    raise error  # type: ignore[misc]
                text.append(drawn(text, question.sampling.seed))
                left, given = left - 1, given + 1
                await asyncio.sleep(0)  # Others get a turn after each token.
                last = given == question.max_tokens
                yield m.Answered(tokens=(text[-1],), finish="length" if last else "")
        finally:
            self.ended.append(name)

    def client(self, limits: Limits = QUICK) -> AsyncClient:
        return AsyncClient(
            "here:1", replace(self.toolkit(), open_calls=lambda _: self, open_data=lambda _: self), limits
        )


async def ask(answers: Answers, count: int = 8, **settings: Any) -> list[TokenChunk]:
    return [piece async for piece in answers.stream(PROMPT, max_tokens=count, **{"seed": 3} | settings)]


def tokens(pieces: Sequence[TokenChunk]) -> list[int]:
    return [token for piece in pieces for token in piece.tokens]


@pytest.mark.parametrize("after", [0, 1, 5, 7, 8])
@pytest.mark.parametrize("error", [Unreachable("it was killed"), Unavailable("it ends"), Refused("old token"), None])
async def test_an_answer_goes_on_elsewhere_with_the_same_tokens(after: int, error: Exception | None) -> None:
    network = Network(replica("a"), replica("b", tokens_per_s=5.0))
    async with network.client() as client, client.answers("it") as answers:
        whole = tokens(await ask(answers))
        network.questions.clear()
        network.breaks["a"] = [(after, error)]
        assert tokens(await ask(answers)) == whole
    names = [name for name, _ in network.questions]
    assert names == (["a", "b"] if after < 8 else ["a"])
    last = network.questions[-1][1]
    assert (last.prompt, last.given) == ((*PROMPT, *whole[:after]) if after < 8 else PROMPT, after % 8)


async def test_only_requests_of_one_client_privacy_and_salt_share_a_prefix_cache() -> None:
    network = Network(replica("a"))
    async with network.client() as client, network.client() as guest:
        for asker, audience, salt in (
            (client, "trusted", ""),
            (client, "trusted", ""),
            (client, "trusted", "ana"),
            (client, "public", ""),
            (guest, "trusted", ""),
        ):
            async with asker.answers("it", audience=audience) as answers:
                await ask(answers, cache_salt=salt)
    salts = [question.cache_salt for _, question in network.questions]
    assert [salts.index(salt) for salt in salts] == [0, 0, 2, 3, 4]


async def test_the_fingerprint_changes_where_a_pnode_of_another_class_goes_on() -> None:
    network = Network(replica("a"), replica("b", tokens_per_s=5.0, serving_class="d"))
    network.breaks["a"] = [(3, Unreachable("it was killed"))]
    async with network.client() as client, client.answers("it") as answers:
        pieces = await ask(answers)
    assert [piece.fingerprint for piece in pieces if piece.tokens] == ["weights-c"] * 3 + ["weights-d"] * 5


async def test_after_a_long_rest_nothing_old_is_relied_on() -> None:
    network = Network(replica("a"))
    async with network.client(replace(QUICK, serving_ttl_s=0.0)) as client, client.answers("it") as answers:
        first = tokens(await ask(answers))
        (following,) = (task for task in asyncio.all_tasks() if task.get_name() == "replicas of it")
        await asyncio.wait({following})
        network.tell(replica("b"))
        assert tokens(await ask(answers)) == first
    assert [name for name, _ in network.questions] == ["a", "b"]


async def test_a_lost_end_is_not_computed_again() -> None:
    """The last token has arrived, and the message that it was the last one has not."""

    class Cut(Network):
        async def answer(self, addresses: Sequence[str], question: m.Ask) -> AsyncIterator[m.Answered]:
            async for piece in super().answer(addresses, question):
                yield replace(piece, finish="")

    network = Cut(replica("a"), replica("b"))
    async with network.client() as client, client.answers("it") as answers:
        pieces = await ask(answers, 4)
    assert (len(tokens(pieces)), pieces[-1].finish, len(network.questions)) == (4, "length", 1)


async def test_the_same_one_is_asked_again_if_there_is_no_other() -> None:
    network = Network(replica("a"))
    network.breaks["a"] = [
        (2, Unreachable("the line broke")),
        (0, Unreachable("the line broke")),
        (1, Unreachable("again")),
    ]
    patient = Limits(redial_first_s=0.0, redial_most_s=0.001)
    async with network.client(patient) as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8
    # After a second failure in a row, the orchestrator is asked for another PNode.
    wanted = [message.avoid for message in network.asked if isinstance(message, m.FollowReplicas)]
    assert wanted == [(), ("a",)]


async def test_refusals_of_a_reloading_replica_do_not_end_a_request() -> None:
    patient = replace(QUICK, redial_most_s=0.001, serving_retry_s=0.001, client_patience_s=60.0)
    network = Network(replica("a"))
    network.breaks["a"] = [(0, Unavailable(f"{NOT_SERVING}: ask another one", reason_code="not_serving"))] * 20
    async with network.client(patient) as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8
        network.breaks["a"] = [(0, Unavailable("its process has ended"))] * 20
        with pytest.raises(Unavailable, match="has ended"):
            await ask(answers)
    assert len(network.breaks["a"]) == 12


@pytest.mark.trial
async def test_a_replica_that_never_finishes_reloading_ends_a_request() -> None:
    network = Network(replica("a"))
    network.breaks["a"] = [(0, Unavailable(NOT_SERVING, reason_code="not_serving"))] * 1000
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(Unavailable, match="does not serve this model"):
            await ask(answers)


class NewTokens(Network):
    """Like the orchestrator of a model with one client, it draws a new token for every stream."""

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        self.tell(replica("a", token=f"token {len(self.asked)}"))
        return super().stream(message)


@pytest.mark.parametrize("kind", [Network, NewTokens])
async def test_the_orchestrator_is_told_again_whom_a_client_does_not_reach(kind: type[Network]) -> None:
    network = kind(replica("a"))
    network.breaks["a"] = [(0, Unreachable("the line broke"))] * 4
    async with network.client() as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8
    wanted = [message.avoid for message in network.asked if isinstance(message, m.FollowReplicas)]
    assert wanted == [(), ("a",), ("a",), ("a",)]


async def test_the_only_replica_is_tried_again_long_before_its_backoff_ends() -> None:
    slow = replace(QUICK, redial_most_s=600.0, serving_retry_s=600.0, response_silence_s=0.05)
    network = Network(replica("a"))
    network.breaks["a"] = [(0, Unreachable("its relay is away"))] * 2
    async with network.client(slow) as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8


class Restarting(Network):
    """Its orchestrator is away when a client first reports a PNode."""

    async def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        if message.avoid:
            self.asked.append(message)
            raise Unreachable("no orchestrator answers")
        async for update in super().stream(message):
            yield update


async def test_failures_during_an_outage_of_the_orchestrator_are_not_reported_afterwards() -> None:
    network = Restarting(replica("a"))
    network.breaks["a"] = [(0, Unreachable("its relay is away"))] * 2
    async with network.client() as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8
    assert [message.avoid for message in network.asked if isinstance(message, m.FollowReplicas)] == [(), ("a",), ()]


async def test_scores_of_the_prompt_arrive_once() -> None:
    network = Network(replica("a"), replica("b", tokens_per_s=5.0))
    network.breaks["a"] = [(3, Unreachable("it was killed"))]
    async with network.client() as client, client.answers("it") as answers:
        pieces = await ask(answers, prompt_logprobs=True)
    assert [score.token for piece in pieces for score in piece.prompt_logprobs] == list(PROMPT[1:])
    assert [question.prompt_logprobs for _, question in network.questions] == [True, False]


async def test_after_a_loss_the_shortest_go_on_first() -> None:
    network = Network(replica("a", tokens_per_s=1e6), replica("b", tokens_per_s=1.0))
    network.breaks["a"] = [(count, Unreachable("it was killed")) for count in (3, 1, 2)]
    async with network.client() as client, client.answers("it") as answers:
        await asyncio.gather(*(ask(answers) for _ in range(3)))
    assert [question.given for name, question in network.questions if name == "b"] == [1, 2, 3]


async def test_questions_that_are_lost_together_count_as_one_failure() -> None:
    """As when newer weights take the place of those that were asked: the next attempt comes soon, and nobody counts as out of reach."""
    all_asked = asyncio.Barrier(9)

    class Renewed(Network):
        async def answer(self, addresses: Sequence[str], question: m.Ask) -> AsyncIterator[m.Answered]:
            if len(self.questions) < 9:
                self.questions.append((addresses[0], question))
                await all_asked.wait()
                raise Unavailable("this PNode does not serve this model")
            async for piece in super().answer(addresses, question):
                yield piece

    network = Renewed(replica("a"))
    async with network.client(replace(QUICK, serving_retry_s=60.0)) as client, client.answers("it") as answers:
        async with asyncio.timeout(5):
            found = await asyncio.gather(*(ask(answers, 2) for _ in range(9)))
        assert len(answers._chooser._failures) <= 1
    assert [len(tokens(pieces)) for pieces in found] == [2] * 9
    assert [message.avoid for message in network.asked if isinstance(message, m.FollowReplicas)] == [()]


async def test_a_lost_answer_that_waits_does_not_hold_up_others() -> None:
    """The PNode that goes on has other questions to answer first."""
    both = asyncio.Barrier(2)

    class Busy(Network):
        async def answer(self, addresses: Sequence[str], question: m.Ask) -> AsyncIterator[m.Answered]:
            if question.given:
                yield m.Answered()
                await both.wait()
            async for piece in super().answer(addresses, question):
                yield piece

    network = Busy(replica("a", tokens_per_s=1e6), replica("b", tokens_per_s=1.0))
    network.breaks["a"] = [(1, Unreachable("it was killed"))] * 2
    async with network.client() as client, client.answers("it") as answers, asyncio.timeout(5):
        found = await asyncio.gather(*(ask(answers) for _ in range(2)))
    assert [len(tokens(pieces)) for pieces in found] == [8, 8]


async def test_others_get_questions_that_one_has_no_room_for() -> None:
    network = Network(replica("a"), replica("b", tokens_per_s=5.0))
    full = [(0, NoCapacity("20 answers wait"))]
    network.breaks = {"a": [*full], "b": []}
    async with network.client() as client, client.answers("it") as answers:
        assert len(tokens(await ask(answers))) == 8
    network.breaks = {"a": [*full], "b": [*full]}
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(NoCapacity, match="answers wait"):
            await ask(answers)


async def test_load_decides_between_equal_pnodes() -> None:
    network = Network(replica("a", open=3), replica("b"), replica("c", waiting=1, tokens_per_s=1000.0))
    async with network.client() as client, client.answers("it") as answers:
        await asyncio.gather(*(ask(answers) for _ in range(4)))
    assert sorted(name for name, _ in network.questions) == ["a", "b", "b", "b"]


async def test_an_answer_follows_its_gate_unless_that_replica_has_a_queue() -> None:
    network, peers = Network(replica("a"), replica("b", open=1)), []
    async with network.client() as client, client.answers("it") as answers:
        await answers.model()
        for number, load in enumerate(({}, {"open": 5}, {"open": 5, "waiting": 1})):
            answers.replicas.ready = (replica("a", context=40, **load), replica("b", context=40, open=1))
            peers.append([chunk.peer async for chunk in answers.stream([*PROMPT, number], max_tokens=30)][-1])
    assert peers == ["a", "a", "b"]


async def test_four_conversations_on_two_replicas_always_return_to_their_caches() -> None:
    network = Network(replica("a"), replica("b"))
    texts, peers = [[1, *[number] * 3] for number in range(4)], [set() for _ in range(4)]

    async def turn(number: int) -> None:
        pieces = [piece async for piece in answers.stream(tuple(texts[number]), max_tokens=4)]
        texts[number] += [*tokens(pieces), 9, 9]
        peers[number].add(pieces[-1].peer)

    async with network.client() as client, client.answers("it") as answers:
        for order in ((0, 1, 2, 3), (0, 2, 1, 3), (3, 2, 1, 0), (1, 3, 0, 2), (2, 0, 3, 1)):
            await asyncio.gather(*map(turn, order))
            network.tell(replica("a", open=order[0]), replica("b", tokens_per_s=8.0 + order[1]))
            await news()
    assert peers == [{"a"}, {"b"}, {"a"}, {"b"}]


@pytest.mark.parametrize("drafts", [True, False])
async def test_the_choice_of_drafts_survives_a_failover(drafts: bool) -> None:
    network = Network(replica("a"), replica("b"))
    network.breaks["a"] = [(3, Unreachable("it was killed"))]
    async with network.client() as client, client.answers("it") as answers:
        await ask(answers, drafts=drafts)
    assert [question.no_drafts for _, question in network.questions] == [not drafts] * 2


async def test_a_gateway_keeps_current_loaded_while_there_are_people_and_it_cannot_block_training() -> None:
    class Club(Network):
        promoted, following = False, 0

        async def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
            assert message == m.FollowReplicas(target="current", preemptible=True, privacies=(TRUSTED_DATA,))
            if not self.promoted:
                self.promoted = True
                raise UnknownName("no release is promoted")
            self.following += 1
            try:
                yield self.replicas
                await asyncio.Event().wait()
            finally:
                self.following -= 1

    network, person = (
        Club(replica("a")),
        m.PersonInfo(person="p", name="", key_sha256="", added_unix_s=0.0, named=False, machines=0, flops=0.0),
    )
    async with network.client(replace(QUICK, serving_poll_s=0.0, serving_retry_s=0.0)) as client:
        keeping = asyncio.create_task(TextModels(client, None).keep_current_loaded())
        for people, following in ((0, 0), (1, 1), (0, 0), (1, 1)):
            network.answers[m.ListPersonalKeys] = m.PersonList(people=(person,) * people, url="")
            for _ in range(10):
                await news()
            assert network.following == following
        keeping.cancel()
        await asyncio.wait({keeping})


async def test_simultaneous_first_requests_load_the_tokenizer_once(tmp_path: Path) -> None:
    data, downloads = (small_qwen3.write(tmp_path / "model") / "tokenizer.json").read_bytes(), []

    class WithTokenizer(Network):
        async def get_dataset_object(self, key: str) -> bytes:
            downloads.append(key)
            return data

    network = WithTokenizer()
    network.tell(replica("a"), tokenizer=hashlib.sha256(data).hexdigest())
    async with network.client() as client, TextModels(client, None) as models:
        first, second = await asyncio.gather(models.model("it"), models.model("it"))
    assert first.tokenizer is second.tokenizer
    assert len(downloads) == 1


async def test_a_gateway_closes_the_clients_that_it_has_not_used_lately(tmp_path: Path, monkeypatch) -> None:
    data = (small_qwen3.write(tmp_path / "model") / "tokenizer.json").read_bytes()

    class WithTokenizer(Network):
        async def get_dataset_object(self, key: str) -> bytes:
            return data

    network = WithTokenizer()
    network.tell(replica("a"), tokenizer=hashlib.sha256(data).hexdigest())
    async with network.client(replace(QUICK, serving_ttl_s=0.0)) as client, TextModels(client, None) as models:
        await models.keep_loaded("kept")
        await models.model("lied")
        lied = models._clients["lied"].answers.replicas
        lied.reject(replica("b"))
        params = CompletionParams(prompt=PROMPT, max_tokens=8, sampling=m.Sampling(), seed=3)
        async with aclosing((await models.model("asked")).stream(params)) as chunks:
            await anext(chunks)
            await models.model("v1")
            assert (await models.model("lied")).generator.client.answers.replicas is lied
            monkeypatch.setattr("dcnr.gateway.text_models.REJECTED_S", 0.0)
            await models.model("v2")
            assert list(models._clients) == ["kept", "asked", "v2"]
        await models.model("v3")
        assert list(models._clients) == ["kept", "v3"]


async def test_running_answers_finish_with_the_old_weights() -> None:
    network = Network(replica("a"))
    async with network.client() as client, client.answers("it") as answers:
        async with aclosing(answers.stream(PROMPT, max_tokens=8, seed=3)) as pieces:
            first = [await anext(pieces)]
            network.tell(replica("a", serving="newer", token="other"), session="t")
            rest = [piece async for piece in pieces]
        assert {piece.fingerprint for piece in first + rest} == {"weights-c"}
        assert (await answers.model()).session == "t"
        assert {piece.fingerprint for piece in await ask(answers)} == {"newer-c"}


async def test_a_lost_answer_does_not_go_on_with_another_tokenizer() -> None:
    network = Network(replica("a"))
    network.breaks["a"] = [(2, None)]
    async with (
        network.client() as client,
        client.answers("it") as answers,
        aclosing(answers.stream(PROMPT, max_tokens=8)) as pieces,
    ):
        await anext(pieces)
        network.tell(replica("b"), tokenizer="other")
        with pytest.raises(Unavailable, match="mean another text: ask again"):
            [piece async for piece in pieces]
    assert [name for name, _ in network.questions] == ["a"]


async def test_the_reason_is_told_when_nobody_can_answer() -> None:
    network = Network(reason="1 PNode: paused")
    async with network.client() as client, client.answers("it") as answers:
        assert await choose_generator(answers, tokens=10) is None
        with pytest.raises(Unavailable, match="'it': 1 PNode: paused"):
            await ask(answers)
        question = asyncio.create_task(ask(answers))
        for _ in range(9):
            await asyncio.sleep(0)
        network.tell(replica("a"))
        assert len(tokens(await question)) == 8
        assert await choose_generator(answers, tokens=40) is not None
        assert await choose_generator(answers, tokens=41) is None


async def test_a_model_that_fits_nowhere_is_not_waited_for() -> None:
    network = Network(reason="it needs more memory")
    network.replicas = replace(network.replicas, too_large=True)
    async with network.client(replace(QUICK, client_patience_s=1e6)) as client, client.answers("it") as answers:
        with pytest.raises(Unavailable, match="it needs more memory"):
            await ask(answers)


@pytest.mark.parametrize("state", [{"queued": True}, {"replicas": (replica("a", state="loading"),)}])
async def test_a_request_outlasts_its_usual_patience_for_a_turn_or_for_memory(state: dict[str, Any]) -> None:
    queued, stuck, limits = Network(reason="memory"), Network(reason="memory"), replace(QUICK, client_patience_s=0.2)
    queued.replicas = replace(queued.replicas, **state)
    async with queued.client(limits) as client, client.answers("it") as answers:
        await answers.model()
        question = asyncio.create_task(ask(answers))
        async with stuck.client(limits) as other, other.answers("it") as hopeless:
            with pytest.raises(Unavailable):
                await ask(hopeless)
        queued.tell(replica("a"))
        assert len(tokens(await question)) == 8


async def test_a_gateway_reports_its_load_while_that_exceeds_a_batch() -> None:
    loads, reports, standing = [0, 16, 200, 40, 3], [], []

    class Orchestrator:
        limits = replace(QUICK, serving_poll_s=0.001)

        async def stream(self, message: m.FollowReplicas, **_: Any) -> AsyncIterator[m.Message]:
            standing.append(message.load)
            reports.append(list(standing))
            try:
                await asyncio.Event().wait()
                yield message
            finally:
                standing.remove(message.load)

    with pytest.raises(IndexError):
        await TextModels(Orchestrator(), None).report_load(lambda: loads.pop(0))
    assert (reports, standing) == ([[200], [40]], [])


async def test_a_client_need_not_know_the_node_types_of_a_model() -> None:
    network = Network(reason="1 PNode: paused")
    network.replicas = replace(network.replicas, definition=MODEL.replace(b'"gelu"', b'"package.gelu"'))
    async with network.client() as client, client.answers("it") as answers:
        model = await answers.model()
    assert "package.gelu" in {node.type for node in model.definition.nodes}
    assert model.context == expected_context(analysed(model.definition), "fp16", (), QUICK) == 40


async def test_max_tokens_is_reduced_to_the_longest_context_and_goes_to_a_replica_that_has_it() -> None:
    network = Network(replica("old"), replica("long", context=70, tokens_per_s=1.0))
    async with network.client() as client, client.answers("it") as answers:
        assert (await answers.model()).context == 70
        await ask(answers, 37)
        pieces = await ask(answers, 4096)
    assert (len(tokens(pieces)), pieces[-1].finish) == (67, "length")
    assert [(name, question.max_tokens) for name, question in network.questions] == [("old", 37), ("long", 67)]


async def test_a_request_without_a_limit_goes_to_a_faster_replica_with_room_for_a_long_response() -> None:
    network = Network(replica("split", context=1024), replica("whole", context=32768, tokens_per_s=1.0))
    async with network.client() as client, client.answers("it") as answers:
        stream = answers.stream(PROMPT, max_tokens=10**6)
        assert (await anext(stream)).peer == "split"
        await stream.aclose()


@pytest.mark.parametrize(("lost_after", "count"), [(5, 17), (30, 30)])
async def test_failover_to_a_shorter_context_ends_with_length(lost_after: int, count: int) -> None:
    short = replica("short", context=20)
    network = Network(replica("long", context=70), short)
    async with network.client() as client, client.answers("it") as answers:
        whole, pieces = tokens(await ask(answers, 60)), list[TokenChunk]()
        network.breaks["long"] = [(lost_after, Unreachable("it was killed"))]
        async for piece in answers.stream(PROMPT, max_tokens=60, seed=3):
            pieces.append(piece)
            if len(pieces) == lost_after:
                network.tell(short)
    assert tokens(pieces) == whole[:count]
    assert [piece.finish for piece in pieces if piece.finish] == [pieces[-1].finish] == ["length"]


async def test_a_response_that_fills_one_context_goes_on_where_it_is_longer() -> None:
    short = replica("short", context=20)
    network = Network(short, replica("long", context=70, state="loading"))
    async with network.client() as client, client.answers("it", audience="public") as answers:
        pieces = []
        async for piece in answers.stream(PROMPT, max_tokens=60, seed=3):
            pieces.append(piece)
            if len(pieces) == 17:
                network.tell(short, replica("long", context=70))
        assert [name for name, _ in network.questions] == ["short", "long"]
        assert tokens(pieces) == tokens(await ask(answers, 60))
    assert [piece.finish for piece in pieces] == [""] * 59 + ["length"]


async def test_a_prompt_that_is_only_scored_is_sent_once_and_may_end_with_a_target_beyond_the_context() -> None:
    network = Network(replica("a"))
    async with network.client() as client, client.answers("it") as answers, asyncio.timeout(5):
        for length in (40, 41):
            pieces = [piece async for piece in answers.stream((1,) * length, max_tokens=0, prompt_logprobs=True)]
            assert (sum(len(piece.prompt_logprobs) for piece in pieces), pieces[-1].finish) == (length - 1, "length")
    assert [name for name, _ in network.questions] == ["a", "a"]


async def test_what_cannot_be_answered_is_refused_at_once() -> None:
    network = Network(replica("a"))
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(UsageError, match="This model's maximum context length is 40 tokens"):
            await anext(answers.stream((1,) * 40))
        with pytest.raises(UsageError, match="no tokens"):
            await anext(answers.stream(()))
        network.breaks["a"] = [(0, UsageError("top_k must be at least 0"))]
        with pytest.raises(UsageError, match="top_k"):
            await ask(answers)
    assert len(network.questions) == 1


async def test_a_question_that_ends_every_pnode_is_given_up() -> None:
    network = Network(*(replica(str(number)) for number in range(20)))
    network.breaks = {str(number): [(0, Unreachable("it has ended"))] * 9 for number in range(20)}
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(Unreachable, match="cannot be reached"):
            await ask(answers)
    assert len(network.questions) == 8


async def test_leaving_an_answer_ends_the_work() -> None:
    network = Network(replica("a"))
    async with network.client() as client, client.answers("it") as answers:
        async with aclosing(answers.stream(PROMPT, max_tokens=8)) as pieces:
            await anext(pieces)
        assert network.ended == ["a"]


async def test_an_unknown_name_is_told_and_may_exist_later() -> None:
    network = Network(replica("a"))

    async def stream(message: m.Message) -> AsyncIterator[m.Message]:
        raise UnknownName("unknown release 'it'")
        yield

    known, network.stream = network.stream, stream  # type: ignore[method-assign]
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(UnknownName):
            await answers.model()
        network.stream = known  # type: ignore[method-assign]
        assert (await answers.model()).context == 40


async def news() -> None:
    """Let what was told arrive."""
    for _ in range(20):
        await asyncio.sleep(0)


async def test_a_constraint_is_only_sent_to_replicas_with_the_same_token_masks() -> None:
    other, same = (
        replica("other", tokens_per_s=99.0, features=("llguidance-0",)),
        replica("same", features=(CONSTRAINTS,)),
    )
    network, constraint = Network(other, same), m.Constraint(grammar='start: "a"')
    async with network.client() as client, client.answers("it") as answers:
        await ask(answers, constraint=constraint)
    assert [(name, question.constraint.feature) for name, question in network.questions] == [("same", CONSTRAINTS)]
    async with Network(other).client() as client, client.answers("it") as answers:
        with pytest.raises(UsageError, match=r"structured output .* too old"):
            await ask(answers, constraint=constraint)


async def test_min_tokens_is_sent_to_the_replica() -> None:
    network = Network(replica("a"))
    async with network.client() as client, client.answers("it") as answers:
        await ask(answers, min_tokens=3, stop=(89,))
    assert [(name, question.min_tokens) for name, question in network.questions] == [("a", 3)]


async def test_a_load_that_fails_again_and_again_ends_the_request_with_its_reason() -> None:
    network = Network(replica("a", state="loading", progress=0.9))

    async def retry() -> None:
        while True:
            for replicas in ((), (replica("a", state="loading", progress=0.5),)):
                await asyncio.sleep(0)
                network.tell(*replicas, reason="" if replicas else "the weights are not finite")
                network.replicas = replace(network.replicas, definition=b"")  # The weights are the same.

    async with network.client(replace(QUICK, client_patience_s=0.2)) as net, net.answers("it") as answers:
        await answers.model()
        retrying = asyncio.create_task(retry())
        with pytest.raises(Unavailable, match="the weights are not finite"):
            await anext(answers.stream(PROMPT))
        retrying.cancel()


@pytest.mark.parametrize("loads", [True, False])
async def test_only_a_patient_request_outlasts_a_slow_download_and_only_while_that_goes_on(loads: bool) -> None:
    network = Network(replica("a", state="loading", progress=0.1))
    async with network.client(replace(QUICK, client_patience_s=0.2)) as net, net.answers("it") as answers:
        generator = CachedGenerator(client=ModelClient(answers), model=await answers.model())
        model = TextModel(templates=None, tokenizer=None, release=None, generator=generator, context=40)
        params = CompletionParams(prompt=PROMPT, max_tokens=8, sampling=m.Sampling(), seed=3, patient=True)

        async def ask_patiently() -> list[TokenChunk]:
            return [chunk async for chunk in model.stream(params)]

        patient = asyncio.create_task(ask_patiently())
        for _ in range(2):
            with pytest.raises(Unavailable, match="do not finish loading"):
                await ask(answers)
        if loads:
            network.tell(replica("a"))
            assert len(tokens(await patient)) == 8
        else:
            network.tell(reason="the PNode has left")
            with pytest.raises(Unavailable, match="the PNode has left"):
                await patient


async def test_the_slower_stage_of_a_split_model_makes_progress_after_the_faster_one_is_ready() -> None:
    network = Network(replica("a", state="loading", progress=0.9))
    async with network.client() as net, net.answers("it") as answers:
        await answers.model()
        before = answers.replicas.moved_at
        network.tell(replica("a", state="loading", progress=0.2))
        network.replicas = replace(network.replicas, definition=b"")
        while answers.replicas.loading[0].progress != 0.2:
            await answers.replicas.changed(1.0)
        assert answers.replicas.moved_at > before


ANAS, BENS = m.Reader(person="ana"), m.Reader(person="ben")


def untrusted(name: str, *readers: m.Reader, **changed: Any) -> m.Replica:
    return replica(name, audited=True, readers=readers, tokens_per_s=99.0, **changed)


async def test_a_request_waits_for_a_machine_that_may_read_it_and_never_fails_over_to_another():
    others = untrusted("guest", m.Reader()), untrusted("ben", BENS), untrusted("split", ANAS, m.Reader())
    network = Network(*others, replica("busy", state="loading"))
    network.breaks["busy"] = [(2, Unavailable("it is lost"))]
    question = CompletionParams(
        prompt=PROMPT, max_tokens=8, sampling=m.Sampling(), seed=3, privacy=replace(TRUSTED_DATA, person="ana")
    )
    async with network.client(QUICK) as client, client.answers("it") as answers:
        await answers.model()
        asyncio.get_running_loop().call_soon(network.tell, *others, replica("busy", waiting=9))
        with pytest.raises(Unavailable, match=r"no machine that may read .* or one of your own machines"):  # noqa: PT012
            async for _ in answers.generate(question):
                network.tell(*others)
    assert [name for name, _ in network.questions] == ["busy"]
    assert network.asked[-1].privacies == (TRUSTED_DATA, question.privacy)


async def test_the_download_of_a_machine_that_may_not_read_a_request_does_not_keep_it_waiting():
    network = Network(untrusted("ben", BENS, state="loading", progress=0.0))
    async with network.client(QUICK) as client, client.answers("it") as answers:
        await answers.model()
        asking, ends_at = asyncio.create_task(ask(answers)), asyncio.get_running_loop().time() + 30
        while not asking.done() and (left_s := ends_at - asyncio.get_running_loop().time()) > 0:
            network.tell(untrusted("ben", BENS, state="loading", progress=1 - left_s / 30))
            network.replicas = replace(network.replicas, definition=b"")
            await asyncio.wait([asking], timeout=QUICK.client_patience_s / 10)
        assert asking.done()
        with pytest.raises(Unavailable):
            await asking


@pytest.mark.parametrize(
    ("cause", "person", "logprobs", "code"),
    [
        ("members_left_out", "ana", -1, "closed_questions"),
        ("members_left_out", "ana", 0, "no_own_machine"),
        ("left_out", "ana", -1, "no_own_machine"),
        ("members_left_out", "", -1, "no_trusted_machine"),  # A chat under `--trusted-documents`.
    ],
)
async def test_a_person_is_only_advised_to_open_her_questions_if_that_helps(cause, person, logprobs, code):
    privacy = replace(TRUSTED_DATA, person=person)
    question = CompletionParams(
        prompt=PROMPT, max_tokens=8, sampling=m.Sampling(), seed=3, logprobs=logprobs, privacy=privacy
    )
    network = Network(reason="no PNode may read it")
    network.replicas = replace(network.replicas, reason_code=cause, too_large=True)  # The request does not wait.
    async with network.client() as client, client.answers("it") as answers:
        with pytest.raises(Unavailable, match="`dcnr invite --trusted`") as raised:
            await anext(answers.generate(question))
    assert (raised.value.reason_code, "opening" in str(raised.value)) == (code, code == "closed_questions")


async def test_a_response_goes_on_elsewhere_as_soon_as_its_machine_is_no_longer_trusted():
    network = Network(replica("a", readers=(m.Reader(trusted=True),)))
    async with network.client(QUICK) as client, client.answers("it") as answers:
        pieces = []
        async for piece in answers.stream(PROMPT, max_tokens=20, seed=3):
            pieces.append(piece)
            if len(pieces) == 2:
                network.tell(untrusted("a", m.Reader()), replica("b"))
                network.replicas = replace(network.replicas, changed=(m.ChangedStanding(peer="a", reader=m.Reader()),))
                await answers.replicas.changed(1.0)
    assert [piece.peer for piece in pieces] == ["a"] * 2 + ["b"] * 18
