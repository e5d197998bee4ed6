"""A real process answers questions to a small model, is killed, and starts again."""

import asyncio
import hashlib
import re
import signal
from contextlib import aclosing
from dataclasses import replace
from functools import partial

import pytest
import torch

from dcnr.base.limits import LIMITS
from dcnr.base.platform.children import start_async
from dcnr.community.membership.identity import sign
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.compute.inference.constraints import constraints_feature
from dcnr.compute.training.state_object import StateObject
from dcnr.errors import Refused, Unavailable, UsageError
from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.templates import gpt
from dcnr.pnode.workers.serving.processes import PROGRAM, ServingProcesses
from dcnr.protocol import messages as m
from dcnr.protocol.machine import HUNG, DrawAgain, Serve
from dcnr.runtime.driver.keys import verify
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.transport.grpc.codec import from_proto, to_proto
from dcnr.runtime.transport.grpc.generated import messages_pb2
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
from tests.compute.inference.texts import text_of, weights_of
from tests.runtime.driver.test_watchdog import IMPATIENT
from tests.waiting import until

pytestmark = pytest.mark.trial


DEFINITION = gpt(layers=2, dim=64, heads=4, vocab=90, context=200).definition()
TOKENIZER = byte_tokenizer().to_json()
TOKENIZER_SHA256 = hashlib.sha256(TOKENIZER).hexdigest()
DIGITS = m.Constraint(
    grammar="start: /[0-9]{9}/",
    logit_bias=((ord("7"), 1.0),),
    tokenizer=TOKENIZER_SHA256,
    feature=constraints_feature(),
)


class Store:
    """The data service: weights by their sha256."""

    def __init__(self):
        self.objects = {}
        self.read = 0

    def put(self, tensors):
        content = StateObject(tensors)
        data = content[:]
        self.objects[sha256 := hashlib.sha256(data).hexdigest()] = data
        return sha256, len(data)

    async def get_object(self, peer, session, sha256, token, address=""):
        self.read += 1
        return self.objects[sha256]

    async def get_dataset_object(self, key, token="", peer=None):
        assert key == tokenizer_key(TOKENIZER_SHA256)
        self.read += 1
        return TOKENIZER


class Served:
    """What a PNode hears of its process."""

    def __init__(self):
        self.states = []
        self.changed = asyncio.Event()

    def post(self, event):
        self.states.append(event)
        self.changed.set()

    async def until(self, state):
        while not self.states or self.states[-1].state != state:
            self.changed.clear()
            await self.changed.wait()
        return self.states[-1]


async def answer(servings, ask):
    found = []
    async with aclosing(servings.ask(ask, to_proto(ask).SerializeToString())) as parts:
        async for part in parts:
            found += from_proto(messages_pb2.Answered.FromString(part)).tokens
    return found


@pytest.fixture
def home(tmp_path):
    folder = HomeFolder(tmp_path)
    yield folder
    folder.close()


@pytest.fixture
def start(tmp_path):
    with open(tmp_path / "log", "w") as log:
        yield partial(start_async, PROGRAM, [1], stderr=log)


def model_of(store, parts=()):
    """With the states of a part, or of all."""
    network, weights, states = analyse(DEFINITION), weights_of(DEFINITION), []
    for vnode, info in network.vnodes.items():
        if info.parameters:
            tensors = {f"param.{spec.name}": torch.tensor(weights[f"{vnode}.{spec.name}"]) for spec in info.parameters}
            sha256, size = store.put(tensors)
            states.append(m.StateRef(vnode=vnode, sha256=sha256, size_bytes=size, token=""))
    return m.ServeModel(
        serving="one",
        token="t",
        definition=canonical_json(DEFINITION),
        rewrites=(),
        session=SessionId("s"),
        states=tuple(states),
        precision="fp16",
        time_to_live_s=60.0,
        vocabulary=80,
        tokenizer=TOKENIZER_SHA256,
        parts=tuple(parts),
        positions=4096 if parts else 0,
    )


def asks():
    text = [token % 80 for token in text_of(DEFINITION, 40)]
    return [
        m.Ask(serving="one", token="t", prompt=text[:size], max_tokens=20, sampling=m.Sampling(seed=size))
        for size in (3, 20, 40)
    ]


async def test_a_process_answers_is_killed_and_starts_again(home, start):
    store = Store()
    effect = Serve(model=model_of(store), peer=PeerId("o"), cache_bytes=8 << 20)
    effect = replace(effect, parser_bytes=(4 << 20) - LIMITS.parser_least_bytes)  # 4 MiB in all.
    yielded, answering, served = [], [], Served()
    servings = ServingProcesses(
        home,
        LIMITS,
        start,
        yielded.append,
        partial(sign, home.key),
        None,
        lambda: answering.append(servings.is_answering()),
    )
    serving = asyncio.create_task(servings.serve(effect, store, Links(), served.post))
    servings.permit("one", ("t",))
    questions = asks()
    with pytest.raises(Unavailable):
        await answer(servings, questions[0])
    ready = await served.until("ready")
    # Clients wait as long as there is progress: while the files arrive, and while the process prepares them.
    progress = [told.progress for told in served.states if told.state == "loading"]
    assert progress == sorted(progress)
    assert len(set(progress) - {0.0}) == len(effect.model.states) + 9  # Each file, and each matrix.
    assert ready.tokens_per_s > 0
    assert len(ready.serving_class) > 5
    together = await asyncio.gather(*(answer(servings, ask) for ask in questions))
    assert [len(tokens) for tokens in together] == [20, 20, 20]
    assert max(map(max, together)) < 80
    assert (answering[0], servings.is_answering()) == (True, False)
    answering.clear()
    await answer(servings, replace(questions[0], max_tokens=0, logprobs=1, prompt_logprobs=True))
    assert not any(answering), "an evaluation does not pause training"
    with pytest.raises(Refused, match="permission"):
        await answer(servings, replace(questions[0], token="x"))
    with pytest.raises(UsageError, match="200 tokens together, found 203"):
        await answer(servings, replace(questions[0], max_tokens=200))

    # What was signed can be computed again, also by this PNode.
    signed = servings.receipt(questions[1], together[1])
    receipt = ResponseReceipt.from_bytes(signed.body)
    receipt.check(signed, verify)
    assert (receipt.serving_class, receipt.vocabulary) == (ready.serving_class, 80)
    wrong = replace(receipt, tokens=(*receipt.tokens[:5], 0, *receipt.tokens[6:]))
    for each in (receipt, wrong):
        await servings.draw_again(DrawAgain(peer=PeerId("o"), receipt=each.to_bytes()), served.post)
        message = served.states.pop().message
        again = ResponseReceipt.from_bytes(message.receipt[0].body)
        assert (again.audit, again.tokens[:6]) == (each.id, receipt.tokens[:6])
    assert len(again.tokens) == 20
    forged = replace(receipt, sampling=m.Sampling(repetition_penalty=0.0))
    await servings.draw_again(DrawAgain(peer=PeerId("o"), receipt=forged.to_bytes()), served.post)
    assert "repetition_penalty is 0.0" in served.states.pop().message.reason

    # A grammar that cannot be used ends only its own request.
    constrained = replace(questions[0], stop=(0,), constraint=DIGITS)
    digits = await answer(servings, constrained)
    assert re.fullmatch(rb"\d{9}\0", bytes(digits))
    assert (
        await asyncio.gather(*(answer(servings, constrained) for _ in range(3 * LIMITS.max_num_seqs))) == [digits] * 48
    )
    for changes, reason in (
        ({"grammar": "start: x"}, "unknown name"),
        ({"grammar": 'start: "1z"'}, "no text matches it"),
        ({"grammar": "start: " + " | ".join(f'"{n:020}"' for n in range(6000)).join("()")}, "needs more memory"),
        ({"tokenizer": "0" * 64}, "another tokenizer"),
        ({"feature": "llguidance-0"}, "needs 'llguidance-0'"),
    ):
        with pytest.raises(UsageError, match=reason):
            await answer(servings, replace(constrained, constraint=replace(DIGITS, **changes)))

    # Who goes away before the end leaves no work.
    ask = replace(questions[0], max_tokens=190)
    async with aclosing(servings.ask(ask, to_proto(ask).SerializeToString())) as parts:
        await anext(parts)
    while served.states[-1].open:
        served.changed.clear()
        await served.changed.wait()

    async with aclosing(servings.ask(ask, to_proto(ask).SerializeToString())) as parts:
        await anext(parts)
        servings._running["one"].process.child.kill()
        with pytest.raises(Unavailable, match="has ended"):
            [part async for part in parts]
    assert "ended with code -9" in (await served.until("failed")).reason
    await serving
    before = store.read
    serving = asyncio.create_task(servings.serve(effect, store, Links(), served.post))
    servings.permit("one", ("t",))
    await served.until("ready")
    assert await answer(servings, constrained) == digits
    assert store.read == before, "the weights and the tokenizer are at home"
    assert await answer(servings, questions[1]) == together[1]
    servings.stop("one", 60.0)
    await serving
    assert served.states[-1].state == "ended"
    assert yielded == [True, False, True, False]


async def test_a_process_that_hangs_is_ended_although_nobody_asks_it(home, start):
    store, served = Store(), Served()
    servings = ServingProcesses(home, IMPATIENT, start)
    effect = Serve(model=model_of(store), peer=PeerId("o"), cache_bytes=8 << 20)
    serving = asyncio.create_task(servings.serve(effect, store, Links(), served.post))
    await served.until("ready")
    one = servings._running["one"].process
    await asyncio.to_thread(until, lambda: "step" in one.watchdog._finished)  # An idle process answers keepalives.
    one.child.send_signal(signal.SIGSTOP)
    await asyncio.wait_for(serving, 60)
    assert (served.states[-1].state, served.states[-1].reason) == ("failed", f"{HUNG}: it used no CPU time for 2 s")
    assert served.states[-1].reason_code == "worker_hung"
    assert one.child.returncode == -signal.SIGKILL


async def test_weights_are_read_with_the_newest_token(home, start):
    class Strict(Store):
        """Tokens expire after each object."""

        async def get_object(self, peer, session, sha256, token, address=""):
            if token != f"{self.read}":
                servings.permit("one", ("t",), f"{self.read}")
                raise Refused("the token has expired")
            return await super().get_object(peer, session, sha256, token, address)

    store, served = Strict(), Served()
    servings = ServingProcesses(home, LIMITS, start)
    effect = Serve(model=model_of(store), peer=PeerId("o"), cache_bytes=8 << 20)
    serving = asyncio.create_task(servings.serve(effect, store, Links(), served.post))
    await served.until("ready")
    servings.stop("one", 0.0)
    await serving


class Links:
    """Between the PNodes of a test."""

    def __init__(self, name="", servings=None):
        self.name, self.servings = name, servings

    def send(self, peer, message):
        self.servings[peer].pass_stage_data(self.name, message)


async def test_a_model_that_is_split_gives_the_same_tokens(home, start):
    """Three processes with a part each. PNodes would have a home each, too."""
    network = analyse(DEFINITION)
    order = [vnode for vnode in network.order if vnode in network.upstream([network.results[0].node_id])]
    names, cuts = ("a", "b", "c"), (0, 4, 9, len(order))
    parts = [
        m.ModelPart(
            host=m.Neighbour(peer=name, incarnation=Incarnation(boot=1, nonce=""), addresses=(name,)),
            vnodes=tuple(order[cuts[number] : cuts[number + 1]]),
        )
        for number, name in enumerate(names)
    ]
    store, servings, running, heard = Store(), {}, [], {}
    whole, split = model_of(store), model_of(store, parts)
    for number, name in enumerate((*names, "whole")):
        # Keepalives come between the frames of the parts.
        servings[name], heard[name] = ServingProcesses(home, replace(LIMITS, worker_check_s=0.01), start), Served()
        model, part = (whole, 0) if name == "whole" else (split, number)
        effect = Serve(model=model, peer=PeerId("o"), cache_bytes=8 << 20, part=part)
        work = servings[name].serve(effect, store, Links(name, servings), heard[name].post)
        running.append(asyncio.create_task(work))
        servings[name].permit("one", ("t",))
    for each in heard.values():
        await each.until("ready")
    questions = [*asks(), replace(asks()[0], logprobs=2, sampling=m.Sampling(repetition_penalty=1.2))]
    questions.append(replace(asks()[1], stop=(0,), constraint=DIGITS))
    expected = await asyncio.gather(*(answer(servings["whole"], ask) for ask in questions))
    assert await asyncio.gather(*(answer(servings["a"], ask) for ask in questions)) == expected
    for each in servings.values():
        each.stop("one", 0.0)
    await asyncio.gather(*running)
