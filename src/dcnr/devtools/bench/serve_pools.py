"""The networks and requests with which ``dcnr bench serve`` times whole responses: PNodes on pinned cores, with delays between them."""

from __future__ import annotations

import os
import shutil
import sys
import time
import tomllib
from asyncio import to_thread
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field
from importlib.resources import files
from pathlib import Path
from typing import Final

import psutil

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.inference import Answers
from dcnr.client.ports import Pretrained
from dcnr.client.wiring import connect_async
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.devtools.bench.harness import reopened
from dcnr.devtools.bench.serve_latency import stage_memory
from dcnr.devtools.bench.serve_load import NAME, loaded
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.prompt import Excerpt, Setting, with_excerpts, with_setting
from dcnr.errors import ComputeError
from dcnr.gateway.text_models import TextModel, TextModels
from dcnr.model.requests import Sampling
from dcnr.runtime.local.supervisor import PNodeSetup
from dcnr.runtime.local.switch import Switch

PROMPTS: Final = tomllib.loads(files(__package__).joinpath("serve_prompts.toml").read_text("utf-8"))
_SETTING: Final = Setting("Riverside Rowing Club", "2025-05-12")


@dataclass(frozen=True, slots=True, kw_only=True)
class Pools:
    """Local networks in ``folder`` that serve one model, which is imported once."""

    folder: Path
    model: Pretrained
    gguf: Path | None = None
    baseline: Path | None = None
    """The folder with the package ``dcnr`` of another version."""

    def home(self, name: str) -> Path:
        """Returns a network's home. Its store consists of hard links, because orchestrators on the same store would share their PNodes."""
        store, home = self.folder / "store", self.folder / name
        if not store.exists():
            warn("importing the model")
            with reopened(self.folder / "import", 0) as (local, net):
                net.add_release(self.model, NAME)
            (local.home / "store").rename(store)
        if not home.exists():
            shutil.copytree(store, home / "store", copy_function=os.link)
        return home

    @asynccontextmanager
    async def serving(
        self, *, stages: int = 1, replicas: int = 1, threads: int = 1, delay_s: float = 0.0, pinned: bool = True
    ) -> AsyncIterator[TextModels]:
        """Starts a PNode for each stage or replica, and waits until all are ready. ``delay_s``: between PNodes, each way."""
        home, count = self.home(f"stages-{stages}"), stages * replicas
        warn(f"loading the model, PNodes: {count}")
        memory_bytes, arguments = stage_memory(self.model.definition, stages), ["--serving-threads", str(threads)]
        async with AsyncExitStack() as stack:
            if delay_s:
                switch = Switch(delay_s=delay_s)
                await to_thread(switch.start)
                stack.callback(switch.stop)
                arguments += "--http-proxy", f"http://bench@{switch.address}"
            setup = PNodeSetup(arguments=arguments)
            local, _ = stack.enter_context(reopened(home, count, memory_bytes=memory_bytes, pnode_setup=setup))
            if pinned:
                pin(local.pids, threads)
            net = await stack.enter_async_context(connect_async(local.address))
            if replicas > 1:
                job = await stack.enter_async_context(Answers(net, NAME, replicas=replicas))
                stack.enter_context(job.replicas.used())
                while len(job.replicas.ready) < replicas and not job.reason:
                    await job.replicas.changed(LIMITS.heartbeat_interval_s)
            models = await stack.enter_async_context(TextModels(net, await stack.enter_async_context(ChatTemplates())))
            # Unlike keep_loaded, a request fails if no PNode can load the model.
            await respond(await models.model(NAME), range(LIMITS.mixed_prefill_token_budget), 4)
            await models.keep_loaded(NAME)
            if (ready := len(await loaded(net))) != count:
                raise ComputeError(f"the model is on {ready} PNodes, expected {count}")
            yield models


def pin(pids: Sequence[int], threads: int) -> None:
    """Pins each PNode to its own cores, as far as there are enough. Its serving processes inherit them."""
    if sys.platform == "linux":
        cores = sorted(os.sched_getaffinity(0))
        for number, pid in enumerate(pids):
            own = {cores[(number * threads + offset) % len(cores)] for offset in range(threads)}
            for thread in psutil.Process(pid).threads():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(thread.id, own)


async def prompts_of(model: TextModel, kind: str) -> list[tuple[int, ...]]:
    """Returns the prompts of one kind of request, as a gateway with people builds them."""
    prompts = []
    for request in (one for one in PROMPTS["requests"] if one["kind"] == kind):
        excerpts = [
            Excerpt(Passage(title=title, heading=heading, text=text), ((0, len(text)),), date)
            for title, heading, date, text in request.get("excerpts", ())
        ]
        messages = with_setting([{"role": "user", "content": request["text"]}], _SETTING)
        prompts.append((await model.conversation(with_excerpts(messages, excerpts, _SETTING.today), {})).tokens)
    return prompts


@dataclass(slots=True, kw_only=True)
class TimedResponse:
    """A completion, with the seconds from its request to each token."""

    tokens: list[int] = field(default_factory=list)
    arrivals_s: list[float] = field(default_factory=list)
    peer: str = ""
    cached: int = 0
    drafted: int = 0
    accepted: int = 0


async def respond(
    model: TextModel,
    prompt: Sequence[int],
    max_tokens: int,
    *,
    stop_tokens: Sequence[int] = (),
    cache_salt: str = "",
    drafts: bool = True,
    follows: str = "",
    seed: int = 0,
) -> TimedResponse:
    """Requests a greedy completion."""
    response, begun = TimedResponse(), time.perf_counter()
    greedy = Sampling(temperature=0)
    params = CompletionParams(
        prompt=tuple(prompt),
        max_tokens=max_tokens,
        sampling=greedy,
        seed=seed,
        stop_tokens=tuple(stop_tokens),
        cache_salt=cache_salt,
        drafts=drafts,
        follows=follows,
    )
    async with aclosing(model.stream(params)) as chunks:
        async for chunk in chunks:
            response.tokens += chunk.tokens
            response.arrivals_s += [time.perf_counter() - begun] * len(chunk.tokens)
            response.cached = max(response.cached, chunk.cached)
            response.peer, response.drafted, response.accepted = chunk.peer, chunk.drafted, chunk.accepted
    return response


def require_equal(first: object, second: object) -> None:
    """Raises :class:`ComputeError` unless both sides of a comparison have generated the same."""
    if first != second:
        raise ComputeError(f"the compared sides have generated different tokens: {first} and {second}")
