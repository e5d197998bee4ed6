"""Answers go on with the same tokens when the processes behind them are killed."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.client.blocking import Client, Run
from dcnr.client.inference import Answers
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.constraints.grammar import grammar_of
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.positions import with_context
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.protocol.messages import Constraint, Sampling, TokenLogprobs
from dcnr.protocol.session.events import StepDone
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.test_releases import Half

pytestmark = pytest.mark.trial


MODEL = analyse(dcnr.templates.gpt(layers=2, dim=32, heads=2, vocab=300, context=120).definition()).definition
_LONG = analyse(dcnr.templates.llama(layers=2, dim=32, heads=2, vocab=300, context=50_000).definition())
ENDLESS = with_context(_LONG, 32).definition
"""A model whose declared input is shorter than the prompt, and whose responses last until a test has interrupted them."""
PROMPT = tuple(range(20, 60))
SAMPLING = Sampling(temperature=1.0, top_p=0.9, repetition_penalty=1.1)
LENGTH = 80


class Token(NamedTuple):
    id: int
    logprobs: TokenLogprobs
    fingerprint: str


async def written(
    answers: Answers,
    enough: Callable[[list[str]], bool],
    position: int = 0,
    happens: Callable[[str], object] = print,
    **more: Any,
) -> list[Token]:
    """Reads a response until the PNodes of its tokens are ``enough``. At ``position``, something happens to the current PNode."""
    found, peers = [], []
    async with aclosing(
        answers.stream(PROMPT, max_tokens=10**6, sampling=SAMPLING, seed=7, logprobs=2, **more)
    ) as pieces:
        async for piece in pieces:
            for token, logprobs in zip(piece.tokens, piece.logprobs, strict=True):
                found.append(Token(token, logprobs, piece.fingerprint))
                peers.append(piece.peer)
                if len(found) == position:
                    happens(piece.peer)
                if enough(peers):
                    return found
    pytest.fail(f"the response has ended after {len(found)} tokens")


def failed_over(peers: list[str]) -> bool:
    return len(peers) > 10 and peers[-10] != peers[0]


def as_long_as(length: int) -> Callable[[list[str]], bool]:
    return lambda peers: len(peers) == length


async def tokens(answers: Answers) -> list[Token]:
    return await written(answers, as_long_as(LENGTH))


async def test_no_token_changes_when_processes_are_killed(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path / "network", 3, 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(ENDLESS, b""), name="words")
            async with net.answers("words") as answers:

                def kill(peer: str) -> None:
                    local.kill([child.peer for child in local.pnodes].index(peer))

                for position in (1, 20):
                    continued = await written(answers, failed_over, position, kill)
                    assert continued == await written(answers, as_long_as(len(continued)))
                whole = await written(answers, as_long_as(500))
                assert await written(answers, as_long_as(500), 1, lambda _: local.kill_orchestrator()) == whole
                local.start_orchestrator()
                assert await tokens(answers) == whole[:LENGTH]


async def test_no_token_of_a_constrained_answer_changes_when_its_pnode_is_killed(tmp_path: Path) -> None:
    schema = {"type": "array", "items": {"type": "string", "pattern": "^[a-z]{3}-[0-9]$"}, "minItems": 10**6}
    constraint = Constraint(grammar=grammar_of(OutputFormat(schema=schema), {}), logit_bias=((ord("7"), 100.0),))
    with LocalNetwork(tmp_path / "network", 2, 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(ENDLESS, byte_tokenizer().to_json()), name="words")
            async with net.answers("words") as answers:

                def kill(peer: str) -> None:
                    local.kill([child.peer for child in local.pnodes].index(peer))

                more = {"constraint": constraint, "stop": (255,)}
                continued = await written(answers, failed_over, 20, kill, **more)
                assert continued == await written(answers, as_long_as(len(continued)), **more)
    items = json.loads(bytes(token.id for token in continued).rpartition(b",")[0] + b"]")
    assert {item[3:] for item in items} == {"-7"}


async def test_a_model_that_fits_on_no_pnode_gives_the_same_tokens(tmp_path: Path) -> None:
    model = with_context(analyse(MODEL), 80).definition  # The response is longer.
    whole = memory(rewritten(analyse(model), SERVING), "int8", LIMITS)
    size = whole.fixed + whole.least
    with LocalNetwork(tmp_path / "network", 2, 1, memory_bytes=size - 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(model, b""), name="words")
            async with net.answers("words") as answers:
                split = await tokens(answers)
                assert [len(node.servings) for node in await net.nodes()] == [1, 1]
                local._memory_bytes = 2 * size
                local.start_pnode()
                local.kill(0)
                assert await tokens(answers) == split


async def test_no_logprob_changes_when_a_stage_is_killed_with_prefill_chunks_in_flight(tmp_path: Path) -> None:
    model = dcnr.templates.llama(layers=2, dim=64, heads=2, vocab=300, context=2048).definition()
    whole = memory(rewritten(analyse(model), SERVING), "int8", LIMITS)
    prompt, responses = PROMPT * 50, ([], [])
    with LocalNetwork(tmp_path / "network", 3, 1, memory_bytes=whole.fixed + whole.least - 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(model, b""), name="words")
            async with net.answers("words") as answers:
                await written(answers, as_long_as(1))
                first = answers.replicas.ready[0].peer
                (last,) = {node.descriptor.peer for node in await net.nodes() if node.servings} - {first}
                for found in responses:
                    async for piece in answers.stream(prompt, max_tokens=40, seed=7, logprobs=2, prompt_logprobs=True):
                        if piece.prompt_logprobs and not responses[0]:
                            local.kill([child.peer for child in local.pnodes].index(last))
                        found.extend(piece.prompt_logprobs + piece.logprobs)
    assert len(responses[0]) == len(prompt) - 1 + 40
    assert responses[0] == responses[1]


def test_training_beside_answers_has_the_same_bits(tmp_path: Path) -> None:
    text = tmp_path / "text.txt"
    text.write_text("".join(f"def function_{i % 7}(x):\n    return x + {i % 11}\n\n" for i in range(2000)))

    def train(net: Client) -> Run:
        return net.train(MODEL, data=str(text), tokenizer="bpe:300", steps=30, batch_size=4, microbatches=2)

    def states(run: Run) -> dict[str, str]:
        return {vnode: state.sha256 for vnode, state in run.manifest(run.files()).states.items()}

    with LocalNetwork(tmp_path / "network", 1, 1) as local, dcnr.connect(local.address) as net:
        alone = train(net)
        list(alone)
        beside = train(net)
        answered = ["".join(alone.generate("def ", max_tokens=4)) for event in beside if isinstance(event, StepDone)]
        assert any(answered)
        assert net.nodes()[0].servings
        assert states(beside) == states(alone)
