"""The replicas of one GGUF base in one real serving process."""

import asyncio
import re
from contextlib import aclosing, asynccontextmanager
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.qlora.base import FrozenBase
from dcnr.errors import Refused, Unavailable
from dcnr.ids import PeerId
from dcnr.model.inference_memory import cache_cost
from dcnr.model.lora import INT8_BASE, LoRA
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.weight_formats import PACKED
from dcnr.pnode.workers.serving.processes import ServingProcesses
from dcnr.protocol import messages as m
from dcnr.protocol.machine import CachesResized, ResizeCaches, Serve
from dcnr.runtime.transport.grpc.codec import from_proto, to_proto
from dcnr.runtime.transport.grpc.generated.messages_pb2 import Answered
from tests.blocking_calls import no_blocking_call_on_the_loop  # noqa: F401
from tests.gguf_releases import WRITTEN, order
from tests.pnode.workers.test_serving_processes import DIGITS, TOKENIZER_SHA256, Served, Store, home, start  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.trial
PROMPT = tuple(range(10, 90))


class PNode:
    def __init__(self, home, start):  # noqa: F811
        self.store, self.heard, self.tasks, self.children = Store(), {}, {}, []
        self.resized = asyncio.Queue()

        async def recorded():
            self.children.append(await start())
            return self.children[-1]

        self.servings = ServingProcesses(home, LIMITS, recorded)

    def serve(self, name, lora=None, base="shared", cache_bytes=64 << 20, **changes):
        model = order(self.store.objects, name, lora, tokenizer=TOKENIZER_SHA256, **changes)
        effect = Serve(model=model, peer=PeerId("o"), cache_bytes=cache_bytes, most_cache_bytes=1 << 50, base=base)
        heard = self.heard[name] = Served()

        def post(event):
            (self.resized.put_nowait if isinstance(event, CachesResized) else heard.post)(event)

        self.tasks[name] = asyncio.create_task(self.servings.serve(effect, self.store, None, post))
        self.servings.permit(name, (model.token,))
        return heard

    def resize(self, name, cache_bytes):
        self.servings.resize(ResizeCaches(serving=name, cache_bytes=cache_bytes, parser_bytes=0, context=0))

    async def stop(self, *names):
        for name in names:
            self.servings.stop(name, 0.0)
        await asyncio.gather(*(self.tasks[name] for name in names))

    @asynccontextmanager
    async def stream(self, name, **changes):
        ask = m.Ask(
            serving=name, token=f"for {name}", prompt=PROMPT, max_tokens=40_000, sampling=m.Sampling(seed=1), logprobs=0
        )
        ask = replace(ask, **changes)
        async with aclosing(self.servings.ask(ask, to_proto(ask).SerializeToString())) as parts:
            yield (from_proto(Answered.FromString(part)) async for part in parts)

    async def answer(self, name, max_tokens=30, **changes):
        """Returns the tokens with their logprobs, and how many of the prompt were cached."""
        async with self.stream(name, max_tokens=max_tokens, **changes) as parts:
            chunks = [part async for part in parts]
        return [each for chunk in chunks for each in chunk.logprobs], sum(chunk.cached for chunk in chunks)


def check_one_packed_file(home, folder):  # noqa: F811
    """Checks that all replicas have used one file, and that training maps it too."""
    (packed,) = folder.rglob(f"*{PACKED}")
    files = {ref.vnode: str(home.weights.path(ref.sha256)) for ref in order({}, "base").states}
    FrozenBase.mapped(WRITTEN, rewritten(WRITTEN, (*TRAINING, LoRA(4), INT8_BASE)), files)
    assert list(folder.rglob(f"*{PACKED}")) == [packed]


async def test_replicas_come_and_go_without_changing_or_interrupting_each_other(home, start, tmp_path):  # noqa: F811
    pnode, loras = PNode(home, start), {"base": None, "a": LoRA(8), "b": LoRA(3, 9, "v gate")}
    await pnode.serve("a", loras["a"], base="").until("ready")
    (alone, _), _ = await pnode.answer("a"), await pnode.stop("a")

    # The process outlives the replica for which it was started.
    await pnode.serve("b", loras["b"], vocabulary=100).until("ready")
    await pnode.serve("base").until("ready")
    async with pnode.stream("base") as running:
        streamed = list((await anext(running)).logprobs)
        await pnode.serve("a", loras["a"]).until("ready")
        (a, cached_a), (b, cached_b) = await asyncio.gather(pnode.answer("a"), pnode.answer("b"))
        assert (a, cached_a, cached_b) == (alone, 0, 0), "the base's prefix is of no use to them"
        assert await pnode.answer("a") == (alone, len(PROMPT) - 1)
        assert max(each.token for each in b) < 100 < max(each.token for each in a)
        with pytest.raises(Refused):
            await pnode.answer("a", token="for base")
        for name in "ab":
            digits, _ = await pnode.answer(name, stop=(0,), constraint=DIGITS)
            assert re.fullmatch(rb"\d{9}\0", bytes(each.token for each in digits))
        async with pnode.stream("b") as cut:
            await anext(cut)
            await asyncio.to_thread(until, lambda: [pnode.heard[name].states[-1].open for name in loras] == [1, 0, 1])
            await pnode.stop("b")
            with pytest.raises(Unavailable):
                [part async for part in cut]

        assert "not finite" in (await pnode.serve("nan", LoRA(2), size=float("nan")).until("failed")).reason
        await pnode.serve("huge", LoRA(2), size=1e30).until("ready")
        with pytest.raises(Unavailable, match="logits are not finite"):
            await pnode.answer("huge")
        assert await pnode.answer("a", cache_salt="new") == (alone, 0)
        while len(streamed) < 300:
            streamed += (await anext(running)).logprobs
    assert streamed == (await pnode.answer("base", len(streamed), cache_salt="new"))[0]
    assert len({tuple(tokens) for tokens in (a, b, streamed[:30])}) == 3
    assert [child.returncode is None for child in pnode.children] == [False, True]

    await asyncio.to_thread(check_one_packed_file, home, tmp_path)

    pnode.children[1].kill()
    for name in ("a", "base"):
        assert "ended with code -9" in (await pnode.heard[name].until("failed")).reason
    assert len(pnode.children) == 2


async def test_a_process_resizes_its_kv_cache_for_all_its_replicas_after_the_responses_that_need_it(home, start):  # noqa: F811
    pnode, small_bytes = PNode(home, start), cache_cost(rewritten(WRITTEN, SERVING), "gguf").bytes(256)
    loading = pnode.serve("base", cache_bytes=small_bytes)
    pnode.resize("base", 64 << 20)  # It has no process yet.
    await loading.until("ready")
    await pnode.serve("a", LoRA(8)).until("ready")
    expected, _ = await pnode.answer("base", 300)
    async with pnode.stream("base", cache_salt="other") as running:
        streamed = list((await anext(running)).logprobs)
        pnode.resize("a", small_bytes)
        with pytest.raises(Unavailable, match="has shrunk"):  # Its client had not heard of the shorter context.
            await pnode.answer("a", 300)
        while len(streamed) < 300:
            streamed += (await anext(running)).logprobs
        assert (streamed[:300], pnode.resized.qsize()) == (expected, 0)
    confirmed = {await pnode.resized.get() for _ in range(2)}
    assert confirmed == {CachesResized(serving=name, size_bytes=small_bytes) for name in ("base", "a")}
    assert (await pnode.answer("base"))[0] == expected[:30]
    pnode.resize("base", 64 << 20)
    assert await pnode.answer("base", 300) == (expected, len(PROMPT) - 1)
    assert [child.returncode for child in pnode.children] == [None]
    await pnode.stop("base", "a")


async def test_a_replica_that_joins_verifies_only_its_adapter(home, start, monkeypatch):  # noqa: F811
    pnode, verify, verified = PNode(home, start), home.weights.verified, []
    await pnode.serve("base").until("ready")
    monkeypatch.setattr(home.weights, "verified", lambda sha256: verified.append(sha256) or verify(sha256))
    await pnode.serve("a", LoRA(8)).until("ready")
    base, whole = ({ref.sha256 for ref in order({}, "a", lora).states} for lora in (None, LoRA(8)))
    assert set(verified) == whole - base
    await pnode.stop("base", "a")


async def test_a_process_without_kernels_does_not_serve_gguf_weights(home, start, monkeypatch):  # noqa: F811
    monkeypatch.setenv("DCNR_KERNELS", "torch")
    failed = await PNode(home, start).serve("base").until("failed")
    assert "GGUF weights need the native kernels" in failed.reason
