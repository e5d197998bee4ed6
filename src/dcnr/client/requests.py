"""The client's calls to a network's orchestrators, one method per request, and text generation."""

from __future__ import annotations

import asyncio
import io
import json
import shutil
import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing
from dataclasses import replace
from itertools import batched
from typing import IO, Any, Self

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.privacy import Audience
from dcnr.client.inference import Answers, choose_generator, uncached_tokens
from dcnr.client.orchestrators import OrchestratorPool
from dcnr.client.ports import DataCalls, Tokenizer, Toolkit
from dcnr.community.membership.invite import Invite
from dcnr.community.trust.evidence import exhibit_key, file_head, open_sealed, to_file
from dcnr.community.trust.ledger import check_command
from dcnr.compute.inference.detokenizer import Detokenizer, begins_text
from dcnr.compute.inference.sampling_defaults import own_sampling
from dcnr.compute.inference.special_tokens import end_tokens
from dcnr.compute.inference.validation import fitting_tokens
from dcnr.errors import DCNRError, InvalidData, NotFound, UnknownName, UsageError
from dcnr.ids import DatasetId, NetworkId, PeerId, SessionId, Sha256
from dcnr.model.graph import Definition, from_canonical_json
from dcnr.model.positions import declared_length
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.recipe.recipe import check_sampling_seed
from dcnr.protocol import messages as m
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.session.record import Record, ambiguous
from dcnr.protocol.session.release import FORMAT, Release, ReleaseInfo, release_in, weights_key

ENDED_STATES = frozenset({"finished", "failed", "stopped", "suspended"})
PREFIX_LEAST = 4
"""Shortest prefix that is accepted in place of an id: shorter ones are probably typing errors."""
_ACCEPTED_AT_ONCE = 25
"""Decisions that one request accepts, so that it meets its deadline on a bucket."""


class Requests:
    """A connection to the orchestrators of one network. Use as an asynchronous context manager, or call :meth:`close`.

    ``address``: of an orchestrator, or of several that share a store, separated by commas. If one does not answer, the
    next one is asked; requests about a session go to its owner.
    """

    def __init__(self, address: str, toolkit: Toolkit, limits: Limits = LIMITS) -> None:
        self.limits = limits
        self._toolkit = toolkit
        self.as_machine, self.cache_secret = toolkit.as_machine, toolkit.random_bytes(16)
        self._orchestrators = OrchestratorPool(address, toolkit, limits)
        self._tokenizers: dict[str, Tokenizer] = {}

    @property
    def address(self) -> str:
        """Address of the orchestrator that this client currently talks to; ``dcnr://COMMUNITY@HOST:PORT`` in a community."""
        address = self._orchestrators.address
        community = self._toolkit.community
        return str(Invite(community=community, addresses=(address,))) if community else address

    @property
    def data(self) -> DataCalls:
        """The data service of the orchestrator in use."""
        return self._orchestrators.data

    def verify_signature(self, key: bytes, signature: bytes, data: bytes) -> bool:
        return self._toolkit.verify(key, signature, data)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of the network at {self.address}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await self._orchestrators.close()

    async def expect[Reply: m.Message](self, message: m.Message, kind: type[Reply], prefer: str = "") -> Reply:
        """Sends a request, and returns its reply of type ``kind``: see :meth:`OrchestratorPool.expect`."""
        return await self._orchestrators.expect(message, kind, prefer)

    async def document(self, message: m.Message) -> dict[str, Any]:
        """Sends a request whose reply is a JSON object, and returns that. It has ``single_copy`` if only one machine has the change."""
        reply = await self.expect(message, m.Document)
        return dict(json.loads(reply.json)) | ({"single_copy": True} if reply.single_copy else {})

    def stream(
        self, message: m.Message, watched: bool = False, on_begin: Callable[[str], None] | None = None
    ) -> AsyncGenerator[m.Message]:
        """Sends a request, and streams its replies: see :meth:`OrchestratorPool.stream`."""
        return self._orchestrators.stream(message, watched, on_begin)

    # --- queries -------------------------------------------------------------------------------------------

    async def nodes(self) -> tuple[m.NodeInfo, ...]:
        """The PNodes that the orchestrator knows, and what they host."""
        return (await self.expect(m.ListNodes(), m.NodeList)).nodes

    async def drain(self, peer: str, on: bool = True) -> PeerId:
        """Drains a PNode, by id or unique prefix: it hands over what it hosts and takes nothing new. ``on`` false undoes that."""
        return (await self.expect(m.DrainNode(peer=peer, on=on), m.Draining)).peer

    async def invite(self, uses: int, valid_s: float) -> m.InviteCreated:
        """Creates an invite with which ``uses`` machines can join."""
        return await self.expect(m.CreateInvite(uses=uses, valid_s=valid_s), m.InviteCreated)

    async def invite_copy(self, valid_s: float, join_key: str, secret: str, standby: PeerId) -> m.InviteCreated:
        """Stores an invite whose one machine gets ``secret``, and with it the key of the copy ``standby``."""
        message = m.CreateCopyInvite(valid_s=valid_s, join_key=join_key, secret=secret, standby=standby)
        return await self.expect(message, m.InviteCreated)

    async def revoke_invite(self, invite: str, members: bool) -> None:
        """Revoke an invite to the community. ``members``: also exclude the machines that joined by it."""
        await self.expect(m.RevokeInvite(invite=invite, members=members), m.InviteRevoked)

    async def invites(self, invite: str = "") -> m.InviteList:
        """All invites of the community, or the one with this id or prefix, with the machines that have joined by it."""
        return await self.expect(m.ListInvites(invite=invite), m.InviteList)

    async def block(self, peer: str, on: bool = True) -> PeerId:
        """Exclude a PNode, given by its id or a unique prefix, from the community. ``on`` false admits it again."""
        return (await self.expect(m.BlockPeer(peer=PeerId(peer), undo=not on), m.PeerBlocked)).peer

    async def credit(self, entries: bool = False) -> m.CreditList:
        """The validated work of all PNodes, the same from every orchestrator. ``entries``: also the signed ledger entries behind it."""
        return await self.expect(m.ListCredit(entries=entries), m.CreditList)

    async def charters(self) -> tuple[bytes, ...]:
        """All charters of the community as they were signed, the first one first (:mod:`dcnr.community.trust.charter`)."""
        return (await self.expect(m.Introduce(), m.Introduced)).charters

    async def publish_charter(self, charters: Sequence[bytes]) -> int:
        """Let the community adopt a new charter, the last one of ``charters``. Returns the version that applies."""
        return (await self.expect(m.PublishCharter(charters=tuple(charters)), m.CharterPublished)).version

    async def certify(self, certificate: Signed) -> None:
        """Let the community trust PNodes, or revoke that: an operator's signed :class:`~dcnr.community.trust.operators.OperatorCertificate`."""
        await self.expect(m.Certify(certificate=certificate), m.Certified)

    async def certificates(self) -> m.CertificateList:
        """The certificates that the community's operators have issued for PNodes."""
        return await self.expect(m.ListCertificates(), m.CertificateList)

    async def status(self, mirrored: str = "", *, people: bool = False) -> m.Status:
        """The orchestrator's state. With ``mirrored``, it first waits a few seconds until the mirror and the standbys have that part of the
        store: ``community``, ``people``, ``current`` or ``work``. Those of its ``standbys`` that have it are then ``confirmed``.
        With ``people``, it first reads their directory, unless the store has stalled."""
        return await self.expect(m.GetStatus(mirrored=mirrored, people=people), m.Status)

    async def plan_cleanup(self, *, unreleased: bool = False) -> dict[str, Any]:
        """What no release or rollback needs, as ``items``. ``unreleased``: with the sessions and datasets of which no release was made."""
        return await self.document(m.PlanCleanup(unreleased=unreleased))

    async def clean_up(self, items: Sequence[str]) -> list[str]:
        """Delete the items of :meth:`plan_cleanup` with these ids, as far as they are still unneeded. Returns the ids of the deleted ones."""
        return list((await self.document(m.CleanUp(items=tuple(items))))["deleted"])

    async def set_aside(self) -> tuple[m.SetAsideDecision, ...]:
        """The decisions that a takeover or restore has missed, and that wait for a governor."""
        return (await self.expect(m.ListSetAside(), m.SetAsideList)).decisions

    async def accept_set_aside(self, numbers: Sequence[int], discard: bool = False) -> list[m.SetAsideDecision]:
        """Applies or discards decisions of :meth:`set_aside`. Returns those that cannot be applied, with their obstacles."""
        failed: list[m.SetAsideDecision] = []
        for batch in batched(numbers, _ACCEPTED_AT_ONCE, strict=False):
            failed += (await self.expect(m.AcceptSetAside(numbers=batch, discard=discard), m.SetAsideList)).decisions
        return failed

    async def memory_fit(self, *, model: str = "", session: str = "") -> m.Fit:
        """Whether the PNodes have the memory to serve ``model``, or to train ``session`` beside ``current``. The answer is empty for an
        unknown name, and for a model without replicas."""
        try:
            return await self.expect(m.CheckFit(model=model, session=session), m.Fit)
        except DCNRError:  # It is only advice. The request that it is about reports its own errors.
            return m.Fit()

    async def mirrored(self, part: str = "work") -> m.MirrorState | None:
        """Waits a few seconds for the mirror to catch up with one ``part`` of the store, ``work``, ``community`` or ``people``.

        Returns the mirror's state, whose lag is then 0 s; ``None`` = there is no mirror.
        """
        return next(iter((await self.status(part)).mirror), None)

    async def recall(self, session: str, objects: Sequence[str]) -> int:
        """Ask PNodes to upload a session's VNode states (by hash) to the store again. Returns how many were asked; does not wait."""
        message = m.RecallStates(session=SessionId(session), objects=tuple(map(Sha256, objects)))
        return (await self.expect(message, m.Recalling)).pnodes

    async def networks(self) -> tuple[m.NetworkInfo, ...]:
        return (await self.expect(m.ListNetworks(), m.NetworkList)).networks

    async def network(self, name: str) -> tuple[NetworkId, Definition]:
        """Find a model by id, unique prefix of an id, or name."""
        reply = await self.expect(m.GetNetwork(network=name), m.NetworkDefinition)
        return reply.network, from_canonical_json(reply.definition)

    async def datasets(self) -> list[tuple[DatasetId, bytes]]:
        """Ids and manifests (JSON) of all datasets."""
        data = await self._orchestrators.answering_data()
        return [(DatasetId(i), manifest) for i, manifest in await data.list_datasets()]

    async def audiences(self, datasets: Sequence[DatasetId]) -> dict[DatasetId, m.DatasetAudience]:
        """Who may read these datasets, by id. It is empty without a community."""
        reply = await self.expect(m.GetAudiences(datasets=tuple(datasets)), m.Audiences)
        return {audience.dataset: audience for audience in reply.datasets}

    async def publish_data(self, name: str) -> DatasetId:
        """Lets every admitted machine read a dataset, found as by :meth:`dataset`, so that guests' machines can train on it. That lasts
        until it is deleted. Raises :class:`UnknownName`, and :class:`Refused` for a dataset of the community's submissions."""
        dataset, _ = await self.dataset(name)
        await self.expect(m.PublishDataset(dataset=dataset), m.Audiences)
        return dataset

    async def sessions(self) -> tuple[m.SessionInfo, ...]:
        """All sessions, newest last."""
        return await self.query("")

    async def query(self, session: str) -> tuple[m.SessionInfo, ...]:
        """Returns the status of a session ('' = of all), from its owner if that answers."""
        return await self._orchestrators.query(session)

    async def find(self, session: str) -> m.SessionInfo:
        """Returns the status of a session, given by its name, id or a unique prefix of its id. Raises :class:`UnknownName`."""
        if not session:  # A query for '' means all.
            raise UsageError("expected a session's id or the beginning of one, found ''")
        reply = await self.expect(m.SessionQuery(session=session), m.SessionList)
        if not reply.sessions:
            raise UnknownName(f"unknown session {session!r}: `dcnr session list` shows all")
        return reply.sessions[0]

    async def releases(self) -> tuple[ReleaseInfo, ...]:
        """All releases, the oldest first."""
        listed = await self.expect(m.ListReleases(newest_format=FORMAT), m.ReleaseList)
        return tuple(map(info_of, listed.releases))

    async def release(self, name: str) -> ReleaseInfo:
        """Find a release by name, id or unique prefix of an id; ``current`` is the one that was promoted last.

        Raises :class:`UnknownName`.
        """
        if not name:  # A query for '' means all.
            raise UnknownName("expected the name or the id of a release, found ''")
        return info_of((await self.expect(m.ListReleases(name=name), m.ReleaseList)).releases[0])

    async def named_release(self, name: str) -> ReleaseInfo | None:
        """Finds a release as :meth:`release` does, but returns ``None`` if there is none."""
        try:
            return await self.release(name)
        except UnknownName:
            return None

    async def events(self, after: int = 0, follow: bool = False) -> AsyncIterator[m.EventRecord]:
        """The orchestrator's event log, from sequence number ``after`` + 1 on."""
        async for record in self.stream(m.FollowEvents(after=after, follow=follow)):
            assert isinstance(record, m.EventRecord)
            yield record

    async def dataset(self, name: str) -> tuple[DatasetId, bytes]:
        """Returns the id and manifest of a dataset, by id, unique prefix, or name (then the newest one). Raises :class:`UnknownName`."""
        _check_text("the dataset's name", name)
        try:
            dataset, manifest = await (await self._orchestrators.answering_data()).get_dataset(name)
        except NotFound as error:
            raise UnknownName(str(error)) from error
        return DatasetId(dataset), manifest

    async def evidence(self, name: str) -> bytes:
        """The evidence of a wrong result as one file, by its id or a unique prefix. ``dcnr trust check`` reads it.

        If some of the data that the evidence names are not stored any more, the file contains only what was signed.
        """
        await self.write_evidence(name, file := io.BytesIO())
        return file.getvalue()

    async def write_evidence(self, name: str, file: IO[bytes]) -> None:
        """Writes :meth:`evidence` to a binary ``file``, with one of its objects in memory at a time."""
        from dcnr.runtime.driver.keys import verify

        sealed = await self._sealed_evidence(name)
        opened = open_sealed(sealed, verify)

        async def read(sha256: Sha256) -> bytes:
            try:
                return await self.data.get_dataset_object(exhibit_key(opened.id, sha256))
            except NotFound:  # Frozen and very large weights are only stored with their release.
                return await self.data.get_dataset_object(weights_key(sha256))

        with tempfile.TemporaryFile() as objects:  # Their sizes precede them.
            try:
                sizes = [objects.write(await read(sha256)) for sha256 in opened.evidence.objects]
            except NotFound:
                file.write(to_file(sealed, ()))
                return
            file.write(file_head(sealed, sizes))
            objects.seek(0)
            await asyncio.to_thread(shutil.copyfileobj, objects, file)

    async def _sealed_evidence(self, name: str) -> bytes:
        """The signed description of evidence. A quarantine names its evidence while the orchestrator still copies the weights and
        examples into it, so this waits up to ``client_patience_s`` for such evidence."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.limits.client_patience_s
        while True:
            try:
                return await (await self._orchestrators.answering_data()).get_evidence(name)
            except NotFound as error:
                command = check_command(name)
                if not name or not any(command in node.quarantine for node in await self.nodes()):
                    raise
                if loop.time() >= deadline:
                    raise NotFound(
                        f"evidence {name!r} is still being stored, or was deleted as old evidence: try again in a few minutes"
                    ) from error
            await asyncio.sleep(self.limits.store_retry_s)

    async def delete_data(self, name: str) -> DatasetId:
        """Deletes a dataset, found as by :meth:`dataset`. Raises :class:`UnknownName`, and :class:`Refused` while an unfinished session
        uses it."""
        _check_text("the dataset's name", name)
        try:
            return DatasetId(await (await self._orchestrators.answering_data()).delete_dataset(name))
        except NotFound as error:
            raise UnknownName(str(error)) from error

    # --- text ----------------------------------------------------------------------------------------------

    async def generate(
        self,
        target: str,
        prompt: str,
        max_tokens: int = 64,
        temperature: float = 0.8,
        top_p: float = 1.0,
        seed: int = 0,
        audience: str = Audience.TRUSTED,
    ) -> AsyncIterator[str]:
        """Streams the completion of ``prompt``, without the prompt, from a session's newest checkpoint or from a release.

        The prompt is tokenized as by ``transformers``, with the BOS token. The completion ends after ``max_tokens``, at an end token, or
        when the context is full; but a session that began without a release goes on with a sliding window.
        ``target``: a session, a model (then its newest session with a checkpoint) or a release, by id, prefix or name. ``audience``: as in
        :meth:`answers`.
        """
        info = await self.trained(target)
        async for piece in self.generate_from(info, prompt, max_tokens, temperature, top_p, seed, audience):
            yield piece

    async def generate_from(
        self,
        info: m.SessionInfo | ReleaseInfo,
        prompt: str,
        max_tokens: int,
        temperature: float,
        top_p: float,
        seed: int,
        audience: str = Audience.TRUSTED,
    ) -> AsyncIterator[str]:
        """Streams a completion as :meth:`generate` does, from a session or release that was looked up already."""
        check_prompt(prompt)
        check_sampling_seed(seed)
        tokenizer = await self.tokenizer(info)
        release = await self.base_release(info)
        generation, template = ({}, "") if release is None else (release.generation, release.chat_template)
        # A model that was only trained here has seen names of special tokens as text.
        tokens = await tokenizer.tokenize(prompt if generation else tokenizer.escape(prompt), begins=True)
        if not tokens:  # Some tokenizers remove spaces.
            raise UsageError(f"the prompt {prompt!r} has no tokens")
        request = m.Generate(
            target=info.id if isinstance(info, ReleaseInfo) else info.session,
            prompt=tokens,
            max_tokens=max_tokens,
            temperature=temperature,
            top_p=top_p,
            seed=seed,
        )
        ends = end_tokens(generation, tokenizer.added, tokenizer.separator, template)
        text = Detokenizer(tokenizer, ends, begins=begins_text(tokenizer, tokens))
        async with aclosing(
            self._tokens(request, own_sampling(generation), ends, info, release, audience)
        ) as generated:
            async for token in generated:
                if token in ends:
                    break
                if piece := text.push(token):
                    yield piece
        if rest := text.finish():
            yield rest

    async def _tokens(
        self,
        request: m.Generate,
        defaults: m.Sampling,
        ends: Sequence[int],
        info: m.SessionInfo | ReleaseInfo,
        release: Release | None,
        audience: str,
    ) -> AsyncGenerator[int]:
        """Streams token ids from the generator that :func:`choose_generator` picks. The uncached one ignores the sampling ``defaults``."""
        whole, slides = len(request.prompt) + request.max_tokens, release is None
        uncached = whole if slides else await self.uncached_context(info)
        # The weights of a session that is training are on its PNodes already, and the next request will be for newer ones.
        in_place = not isinstance(info, ReleaseInfo) and info.state not in ENDED_STATES and whole <= uncached
        async with self.answers(request.target, audience=audience) as answers:
            if not in_place and await choose_generator(answers, tokens=whole if slides else 1):
                pieces = answers.stream(
                    request.prompt,
                    max_tokens=request.max_tokens,
                    sampling=replace(defaults, temperature=request.temperature, top_p=request.top_p),
                    seed=request.seed,
                    stop=ends,
                )
                async with aclosing(pieces):
                    async for piece in pieces:
                        for token in piece.tokens:
                            yield token
                return
        if not slides:
            request = replace(request, max_tokens=fitting_tokens(request.prompt, request.max_tokens, uncached))
        async with aclosing(uncached_tokens(self, request)) as tokens:
            async for token in tokens:
                yield token

    async def uncached_context(self, info: m.SessionInfo | ReleaseInfo) -> int:
        """The context length of generation without a KV cache, in tokens: the model's declared input length."""
        _, definition = await self.network(info.release.network if isinstance(info, ReleaseInfo) else info.network)
        return declared_length(definition)

    def answers(self, target: str, precision: str = "", audience: str = Audience.TRUSTED) -> Answers:
        """Returns a long-lived inference client for a release, ``current`` (the one that was promoted last), a session or a model.

        ``precision``: the weight format, such as ``int8``, ``fp16`` or ``float32``; by default ``int8``.
        ``audience``: the machines of a community that may read the prompts: ``trusted`` ones, also those of
        ``members``, or with ``public`` also those of guests. On a member's machine, her own machines always may.
        """
        return Answers(self, target, precision, audience=audience)

    async def trained(self, target: str) -> m.SessionInfo | ReleaseInfo:
        """Finds the weights that ``target`` names: a session with a checkpoint, else a release. Raises as :meth:`newest_commit` does."""
        try:
            return await self.newest_commit(target)
        except (UnknownName, NotFound):
            if (info := await self.named_release(target)) is None:
                raise
            return info

    async def base_release(self, info: m.SessionInfo | ReleaseInfo) -> Release | None:
        """The release whose chat template and special tokens apply: ``info`` itself, or the one from which a session descends."""
        if isinstance(info, ReleaseInfo):
            return info.release
        while (init := Record.from_bytes(info.record).init) is not None:
            if id := release_in(init):
                base = await self.named_release(id)
                return None if base is None else base.release
            try:
                info = await self.find(init.session)
            except UnknownName:  # It was deleted.
                return None
        return None

    async def newest_commit(self, target: str) -> m.SessionInfo:
        """Finds the session ``target``, or the newest session of that model that has a checkpoint.

        Raises :class:`UnknownName`, :class:`NotFound` without a checkpoint, and :class:`UsageError` for an ambiguous prefix.
        """
        sessions = _matching(target, await self.sessions())
        committed = [s for s in sessions if s.committed_step > 0]
        if not sessions:
            raise UnknownName(
                f"there is no session or trained model {target!r}: `dcnr session list` and `dcnr model list` show all"
            )
        if not committed:
            raise NotFound(f"{target!r} has no checkpoint yet, which generating text needs")
        return committed[-1]

    async def tokenizer(self, info: m.SessionInfo | ReleaseInfo) -> Tokenizer:
        """The tokenizer of a release, or of a session's dataset. Raises :class:`InvalidData` if there is none."""
        if isinstance(info, ReleaseInfo):
            if not (sha256 := info.release.reads):
                raise InvalidData(f"release {info.release.name} has no tokenizer")
        elif not (sha256 := Record.from_bytes(info.record).tokenizer):
            raise InvalidData(f"session {info.session} was trained on columns, not on text: it has no tokenizer")
        return await self.tokenizer_of(sha256)

    async def tokenizer_of(self, sha256: str) -> Tokenizer:
        """The tokenizer whose file has this hash."""
        if sha256 not in self._tokenizers:
            data = await self.data.get_dataset_object(tokenizer_key(sha256))
            self._tokenizers[sha256] = self._toolkit.load_tokenizer(data)
        return self._tokenizers[sha256]


def info_of(entry: m.ReleaseEntry) -> ReleaseInfo:
    release = Release.from_bytes(entry.description)
    return ReleaseInfo(
        release=release,
        id=release.id,
        added_unix_s=entry.added_unix_s,
        promoted=entry.promoted,
        current=entry.current,
        used_by=entry.used_by,
        model_name=entry.model_name,
        unchecked=entry.unchecked,
    )


def unknown_weights(name: str) -> UnknownName:
    return UnknownName(f"there is no release or session {name!r}: `dcnr model list` and `dcnr session list` show all")


def check_prompt(prompt: str) -> None:
    """Raises :class:`UsageError` if the prompt is empty or contains invalid UTF-8."""
    _check_text("the prompt", prompt)
    if not prompt:
        raise UsageError("the prompt is empty")


def _check_text(what: str, given: str) -> None:
    """Raises :class:`UsageError` for invalid UTF-8 from a command line, which Python keeps in a string."""
    try:
        given.encode()
    except UnicodeEncodeError as error:
        raise UsageError(f"{what} {given!r}: found invalid UTF-8 at character {error.start + 1}") from error


def _matching(target: str, sessions: Sequence[m.SessionInfo]) -> list[m.SessionInfo]:
    """The session, or the model's sessions, with this id, name or id prefix. Raises :class:`UsageError` if that is ambiguous."""
    exact = named(target, sessions) or [s for s in sessions if target in (s.network, s.network_name)]
    if exact or len(target) < PREFIX_LEAST:
        return exact
    prefixed = {name for s in sessions for name in (s.session, s.network) if name.startswith(target)}
    if len(prefixed) > 1:
        ids = ", ".join(sorted(name[:16] for name in prefixed))
        raise UsageError(f"{target!r} is ambiguous, several ids begin with it: {ids}")
    return [s for s in sessions if s.session in prefixed or s.network in prefixed]


def named(target: str, sessions: Sequence[m.SessionInfo]) -> list[m.SessionInfo]:
    """The session with this id or name, if there is one. Raises :class:`UsageError` if several have the name."""
    matches = [s for s in sessions if s.session == target] or [s for s in sessions if target and s.name == target]
    if len(matches) > 1:
        raise UsageError(ambiguous(target, [s.session for s in matches]))
    return matches
