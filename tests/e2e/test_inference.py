"""Answers go on with the same tokens when the processes behind them are killed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing
from pathlib import Path

import pytest

import dcnr
from dcnr.client.blocking import Client, Run
from dcnr.client.inference import Answers
from dcnr.config import LIMITS
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.positions import with_context
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.protocol.messages import Sampling
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.events import StepDone
from tests.e2e.test_releases import Half

MODEL = analyse(dcnr.templates.gpt(layers=2, dim=32, heads=2, vocab=300, context=120).definition()).definition
SHORT = with_context(analyse(MODEL), 32).definition
"""The same model with a declared input that is shorter than the prompt."""
PROMPT = tuple(range(20, 60))
SAMPLING = Sampling(temperature=1.0, top_p=0.9, repetition_penalty=1.1)
LENGTH = 80
ATTEMPTS = 10


async def written(answers: Answers, position: int, happens: Callable[[], object]) -> list[tuple[int, str]]:
    """The tokens of an answer, each with its PNode. After so many of them, something happens."""
    found: list[tuple[int, str]] = []
    async with aclosing(answers.stream(PROMPT, max_tokens=LENGTH, sampling=SAMPLING, seed=7)) as pieces:
        async for piece in pieces:
            before, found = len(found), [*found, *((token, piece.peer) for token in piece.tokens)]
            if before < position <= len(found):
                happens()
    return found


async def tokens(answers: Answers, position: int = 0, happens: Callable[[], object] = lambda: None) -> list[int]:
    return [token for token, _ in await written(answers, position, happens)]


async def test_no_token_changes_when_processes_are_killed(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path / "network", 3, 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(SHORT, b""), name="words")
            async with net.answers("words") as answers:
                whole = await tokens(answers)
                assert len(whole) == LENGTH
                for position in (1, 20):
                    # A fast PNode may have sent all tokens before the signal arrives.
                    for _ in range(ATTEMPTS):
                        ((_, peer), *_) = await written(answers, 0, lambda: None)
                        (number,) = [number for number, child in enumerate(local.pnodes) if child.peer == peer]
                        found = await written(answers, position, lambda number=number: local.kill(number))
                        assert [token for token, _ in found] == whole
                        if found[0][1] != found[-1][1]:
                            break
                        local.start_pnode()
                    else:
                        pytest.fail("no answer was continued by another PNode")
                assert await tokens(answers, 10, local.kill_orchestrator) == whole
                local.start_orchestrator()
                assert await tokens(answers) == whole


async def test_a_model_that_fits_on_no_pnode_gives_the_same_tokens(tmp_path: Path) -> None:
    model = with_context(analyse(MODEL), 80).definition  # The response is longer.
    whole = memory(rewritten(analyse(model), SERVING), "fp16", LIMITS)
    size = whole.fixed + whole.least
    with LocalNetwork(tmp_path / "network", 2, 1, memory_bytes=size - 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(model, b""), name="words")
            async with net.answers("words") as answers:
                split = await tokens(answers)
                assert len(split) == LENGTH
                assert [len(node.servings) for node in await net.nodes()] == [1, 1]
                local._memory_bytes = 2 * size
                local.start_pnode()
                local.kill(0)
                assert await tokens(answers) == split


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
