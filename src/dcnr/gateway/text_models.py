"""A network's language models for the gateway and ``dcnr chat``, each with its generator, tokenizer, chat template and end tokens."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import ExitStack, aclosing, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from typing import Self

from dcnr.client.connect import AsyncClient
from dcnr.client.inference import Answers, choose_generator, uncached_tokens
from dcnr.client.replicas import REJECTED_S, ReplicaTracker, ServedModel, analysed, expected_context
from dcnr.client.route_probes import probe_routes
from dcnr.community.trust.readers import TRUSTED_DATA, Audience, Privacy
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.chat.chat_model import ChatModel
from dcnr.compute.datasets.text.tokenizer import Tokenizer, load_tokenizer
from dcnr.compute.inference.chat.templates import no_template_warning
from dcnr.compute.inference.special_tokens import import_advice
from dcnr.errors import (
    DCNRError,
    InvalidData,
    NotInThisVersion,
    ProtocolError,
    Unavailable,
    UnknownName,
    Unreachable,
)
from dcnr.gateway.answers.ports import ServingState
from dcnr.gateway.ports import Listed
from dcnr.ids import NetworkId
from dcnr.model.graph import Definition
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.requests import CONSTRAINTS, LENGTH, STOP
from dcnr.model.weight_formats import DEFAULT_FORMAT
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import CURRENT, ReleaseInfo

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class ModelClient:
    """The inference client of a model name, and how recently the gateway has used it."""

    answers: Answers
    users: int = 0
    used_at: float = 0.0
    """Event loop time at which the last use has ended."""

    @contextmanager
    def used(self) -> Iterator[Answers]:
        self.users += 1
        try:
            yield self.answers
        finally:
            self.users, self.used_at = self.users - 1, asyncio.get_running_loop().time()


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedGenerator:
    """Generates tokens for the gateway on a model's replicas, which use a KV cache."""

    client: ModelClient
    model: ServedModel

    async def stream(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        with self.client.used() as answers:  # The audits of a response end with its stream.
            # Another release may have been promoted while the prompt was made, with another tokenizer or template.
            if _text_format(await answers.model()) != _text_format(self.model):
                raise Unavailable(
                    f"{self.model.name!r} has just become another model: ask again", reason_code="model_changed"
                )
            async with aclosing(answers.generate(params)) as chunks:
                async for chunk in chunks:
                    yield chunk


def _text_format(model: ServedModel) -> tuple[object, ...]:
    """The parts of a model version on which a request's prompt and end tokens depend."""
    release = model.release
    return model.tokenizer, *(("", {}) if release is None else (release.chat_template, release.generation))


@dataclass(frozen=True, slots=True, kw_only=True)
class UncachedGenerator:
    """Generates without a KV cache, for models that mix positions outside of causal attention."""

    client: AsyncClient
    target: str
    """Id of the release or session with whose weights text is generated."""
    fingerprint: str

    async def stream(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        sampling = params.sampling
        plain = m.Sampling(temperature=sampling.temperature, top_p=sampling.top_p)
        if sampling != plain or params.has_logprobs or params.min_tokens or params.constraint:
            raise NotInThisVersion(
                "this model is generated without a KV cache, so it only has the settings temperature, top_p and seed, and no logprobs, "
                "min_tokens, logit_bias or structured output"
            )
        request = m.Generate(
            target=self.target,
            prompt=params.prompt,
            max_tokens=params.max_tokens,
            temperature=sampling.temperature,
            top_p=sampling.top_p,
            seed=params.draw_seed(),
        )
        count = 0
        async with aclosing(uncached_tokens(self.client, request)) as tokens:
            async for token in tokens:
                count += 1
                finish = LENGTH if count == params.max_tokens else ""
                if token in params.stop_tokens:
                    finish = STOP
                yield TokenChunk(tokens=(token,), finish=finish, fingerprint=self.fingerprint)
                if finish:
                    return


@dataclass(frozen=True, kw_only=True)
class TextModel(ChatModel):
    """One version of a language model. Implements :class:`~dcnr.gateway.answers.ports.TextModel`, which describes the members."""

    generator: CachedGenerator | UncachedGenerator
    context: int
    privacy: Privacy = TRUSTED_DATA

    @property
    def serving(self) -> ServingState:
        if isinstance(self.generator, UncachedGenerator):
            return ServingState()
        replicas, model = self.generator.client.answers.replicas, self.generator.model
        known = replicas.readable(self.privacy)
        loading = [replica for replica in known if replica.state == "loading"]
        return ServingState(
            name="" if model.session or model.release is None else model.release.name,
            replicas=len(known) - len(loading),
            progress=max((replica.progress for replica in loading), default=0.0),
            reason=replicas.why_unserved(self.privacy),
            reason_code=replicas.unserved_code(self.privacy),
            queued=replicas.queued and not known,
            constraints=any(CONSTRAINTS in replica.features for replica in known),
            unaudited=replicas.unaudited,
        )

    @property
    def advice(self) -> str:
        """A warning for the user if this release's chat prompts may be wrong and importing it again would correct them; else ''."""
        return import_advice(self.generation, self.tokenizer.added, self.chat_template)

    def with_privacy(self, privacy: Privacy) -> TextModel:
        if isinstance(self.generator, UncachedGenerator):  # It only uses trusted PNodes.
            return replace(self, privacy=privacy)
        replicas = self.generator.client.answers.replicas
        replicas.announce(privacy)
        context = max((replica.context for replica in replicas.readable(privacy)), default=self.generator.model.context)
        return replace(self, privacy=privacy, context=context)

    def stream(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        return self.generator.stream(replace(params, privacy=self.privacy))


class TextModels:
    """The language models of one network. Implements :class:`~dcnr.gateway.ports.TextModels`. Use it as an asynchronous context manager."""

    def __init__(
        self,
        client: AsyncClient,
        templates: ChatTemplates,
        precision: str = "",
        warn: Callable[[str], None] = logger.warning,
        audience: Audience | None = None,
    ) -> None:
        """``precision``: of the weights, as in ``Client.answers``. ``warn`` is called once for each release that should be imported again.
        ``audience``: as in ``Client.answers``, if all prompts are this process's own; ``None`` = each request sets its privacy."""
        self._audience = audience
        self._client, self._templates, self._precision, self._warn = client, templates, precision, warn
        self._clients: dict[str, ModelClient] = {}
        """The inference client of each requested model name."""
        self._tokenizers: dict[str, Tokenizer] = {}
        self._loading_tokenizer = asyncio.Lock()
        """Loading takes some 200 MB, which simultaneous first requests must not multiply."""
        self._networks: dict[NetworkId, Model | Definition] = {}
        self._checked: set[str] = set()
        """Names of the releases that were checked for an outdated import, so that each is warned about only once."""
        self._kept = ExitStack()
        self.aliases: dict[str, str] = {}
        """Further names by which requests may ask for a model."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._kept.close()
        for client in self._clients.values():
            await client.answers.close()

    async def keep_loaded(self, name: str) -> None:
        """Waits until a replica of the model is ready, and keeps it from being unloaded while idle. Warns of why no PNode loads it, and
        of a missing chat template."""
        model = await self.model(name)
        if not model.chat_template:
            self._warn(no_template_warning(name, model.origin))
        generator, said = model.generator, ""
        if isinstance(generator, CachedGenerator):
            replicas = self._kept.enter_context(generator.client.used()).replicas
            self._kept.enter_context(replicas.used())
            while not replicas.ready:
                if replicas.reason not in ("", said):
                    self._warn(f"waiting for a PNode: {(said := replicas.reason)}")
                await replicas.changed(self._client.limits.heartbeat_interval_s)

    async def keep_current_loaded(self) -> None:
        """Keeps ``current`` loaded whenever the network has people, unless other work needs its memory, and probes the routes to its
        replicas. Runs until it is canceled."""
        limits, loop = self._client.limits, asyncio.get_running_loop()
        wanted, listed_at = False, 0.0
        replicas = ReplicaTracker(self._client, CURRENT, self._precision, preemptible=True)
        probing = asyncio.create_task(probe_routes(self._client, replicas))
        try:
            while True:
                if not wanted or loop.time() >= listed_at + limits.serving_retry_s:  # Each list reads the store.
                    listed_at = loop.time()
                    with suppress(DCNRError):  # The last reply holds while no orchestrator answers.
                        wanted = bool((await self._client.expect(m.ListPersonalKeys(), m.PersonList)).people)
                if wanted:
                    with replicas.used():  # It subscribes again after a refusal, as before the first promotion.
                        await asyncio.sleep(limits.serving_retry_s if replicas.ready else limits.serving_poll_s)
                else:
                    await replicas.close()
                    await asyncio.sleep(limits.serving_poll_s)
        finally:
            probing.cancel()
            await asyncio.wait({probing})
            await replicas.close()

    async def report_load(self, load: Callable[[], int]) -> None:
        """Tells the orchestrator the ``load`` of ``current`` while that exceeds a batch, so that it adds replicas. Runs until it is canceled.

        Each report is a subscription, which ends with this process, and is repeated to a restarted orchestrator.
        """
        limits = self._client.limits
        while True:
            replicas = ReplicaTracker(
                self._client, CURRENT, self._precision, preemptible=True, load=(requests := load())
            )
            try:
                with replicas.used() if requests > limits.max_num_seqs else nullcontext():
                    await asyncio.sleep(limits.serving_poll_s)
            finally:
                await replicas.close()

    async def models(self) -> list[Listed]:
        """Lists ``current``, the releases, and the models and sessions with a checkpoint, as far as they have a tokenizer."""
        found: dict[str, tuple[float, NetworkId]] = {}
        for info in reversed(await self._client.releases()):
            if info.release.reads:
                if info.current:
                    found = {CURRENT: (info.added_unix_s, info.release.network)} | found
                found[info.release.name] = info.added_unix_s, info.release.network
        try:
            # A name that several models have, such as two quantizations of one, means the newest.
            newest = {known.name: known.network for known in await self._client.networks()}
            sessions = await self._client.sessions()
        except Unreachable:  # A standby without the store only serves releases.
            newest, sessions = {}, ()
        for session in reversed(sessions):
            if session.committed_step > 0 and _has_tokenizer(session):
                of_model = [session.network_name] if newest.get(session.network_name) == session.network else []
                for name in (*of_model, session.name or session.session):
                    found.setdefault(name, (session.created_unix_s, session.network))
        nodes = await self._client.nodes()
        return [
            Listed(name=name, created_unix_s=at, context=await self._context(name, network, nodes))
            for name, (at, network) in found.items()
        ]

    async def _context(self, name: str, network: NetworkId, nodes: Sequence[m.NodeInfo]) -> int:
        """A model's context length, without loading it: that of its replicas, or else what the free memory of a PNode would allow."""
        if name in self._clients and (context := self._clients[name].answers.replicas.context):
            return context
        if network not in self._networks:
            self._networks[network] = await asyncio.to_thread(analysed, (await self._client.network(network))[1])
        return expected_context(
            self._networks[network], self._precision or DEFAULT_FORMAT.name, nodes, self._client.limits
        )

    async def model(self, name: str) -> TextModel:
        model = await self._model(self.aliases.get(name, name))
        if model.release is not None and model.release.name not in self._checked:
            self._checked.add(model.release.name)
            if model.advice:
                self._warn(f"release {model.release.name}: {model.advice}")
        return model

    async def _model(self, name: str) -> TextModel:
        if name not in self._clients:
            answers = self._client.answers(name, self._precision, self._audience or Audience.TRUSTED)
            self._clients[name] = ModelClient(answers)
        client = self._clients[name]
        try:
            with client.used() as answers:
                await self._close_unused()
                model = await choose_generator(answers)
        except DCNRError as error:
            await self._forget(name, client)
            if name == CURRENT and isinstance(error, UnknownName):
                raise UnknownName(
                    "no release is promoted: name a model, or promote one with `dcnr model promote`",
                    reason_code="no_model",
                ) from error
            raise
        if model is None:
            await self._forget(name, client)
            return await self._uncached_model(name)
        cached = TextModel(
            templates=self._templates,
            generator=CachedGenerator(client=client, model=model),
            context=model.context,
            tokenizer=await self._tokenizer(name, model.tokenizer),
            release=model.release,
        )
        return cached.with_privacy(answers.replicas.privacy if self._audience else TRUSTED_DATA)

    async def _close_unused(self) -> None:
        """Closes the clients that were not used lately: every vote brings new names, and a client keeps prompts."""
        # Only a client knows which replicas it has rejected, so it stays for as long as it excludes them.
        since = asyncio.get_running_loop().time() - max(self._client.limits.serving_ttl_s, REJECTED_S)
        for name, client in list(self._clients.items()):
            if not client.users and client.used_at <= since:
                await self._forget(name, client)

    async def _forget(self, name: str, client: ModelClient) -> None:
        """Closes a client. One without replicas is closed at once, because requests can name any number of those."""
        if self._clients.get(name) is client:
            del self._clients[name]
            await client.answers.close()

    async def _uncached_model(self, name: str) -> TextModel:
        # A session may be called current, too.
        info = await (self._client.release if name == CURRENT else self._client.trained)(name)
        if isinstance(info, ReleaseInfo):
            reads, target, step = info.release.reads, info.id, 0
        else:
            reads, target, step = Record.from_bytes(info.record).tokenizer, info.session, info.committed_step
        return TextModel(
            templates=self._templates,
            generator=UncachedGenerator(client=self._client, target=target, fingerprint=f"{target[:12]}-{step}"),
            context=await self._client.uncached_context(info),
            tokenizer=await self._tokenizer(name, reads),
            release=await self._client.base_release(info),
        )

    async def _tokenizer(self, name: str, sha256: str) -> Tokenizer:
        if not sha256:
            raise InvalidData(f"{name!r} reads no text")
        if sha256 not in self._tokenizers:
            async with self._loading_tokenizer:
                if sha256 not in self._tokenizers:
                    data = await self._client.data.get_dataset_object(tokenizer_key(sha256))
                    self._tokenizers[sha256] = await asyncio.to_thread(_warm_tokenizer, data)
        return self._tokenizers[sha256]


def _warm_tokenizer(data: bytes) -> Tokenizer:
    """Loads a tokenizer and warms it up: its first prompt takes as long as loading it, which can be a second."""
    tokenizer = load_tokenizer(data)
    tokenizer.encode_prompt("", begins=True)
    return tokenizer


def _has_tokenizer(session: m.SessionInfo) -> bool:
    try:
        return bool(Record.from_bytes(session.record).tokenizer)
    except ProtocolError:  # A later version has created it.
        return False
