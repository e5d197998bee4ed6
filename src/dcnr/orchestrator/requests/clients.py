"""Answers the requests of clients about models and sessions."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.community.trust.read_requests import CheckRead
from dcnr.community.trust.readers import GUEST, Reader
from dcnr.community.trust.standing import WITHDRAWN_TEXT
from dcnr.errors import (
    CorruptObject,
    InvalidData,
    InvalidNetwork,
    NotOwner,
    ProtocolError,
    Refused,
    StoreError,
    StoreUnavailable,
    Unavailable,
    UnknownName,
    UsageError,
)
from dcnr.ids import LogIndex, PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, from_canonical_json
from dcnr.model.model import Model
from dcnr.model.recipe import dataset
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.community.rules import check_charter, check_limit, has_role
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.serving import Serving
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.leases import Leases
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.audiences import Audiences
from dcnr.orchestrator.people.promotion import PromotionRule
from dcnr.orchestrator.people.requests import People
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.creation import Creation
from dcnr.orchestrator.requests.fit import fit_of_model, fit_of_session
from dcnr.orchestrator.requests.followers import Followers
from dcnr.orchestrator.requests.full_store import adds_data, store_full
from dcnr.orchestrator.requests.inference_targets import InferenceTargets
from dcnr.orchestrator.requests.reading import ObjectAccess, check_session, reads_session, takes_part
from dcnr.orchestrator.requests.releases.cleanup import Cleanup
from dcnr.orchestrator.requests.releases.dispatch import ReleaseRequests
from dcnr.orchestrator.session_log import read_entries, replay
from dcnr.orchestrator.steps.targets import load_targets
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Asked, Flow, NoAnswer
from dcnr.protocol.session.log import Extension, definition_key


class Clients:
    """Dispatches client requests to sessions, releases, inference and people."""

    def __init__(
        self,
        *,
        effects: Effects,
        admissions: Admissions | None,
        ledger: StoredLedger | None,
        sessions: Sessions,
        leases: Leases,
        serving: Serving,
        models: ServedModels,
        followers: Followers,
        submissions: StoredSubmissions,
    ) -> None:
        self._effects = effects
        self._ledger = ledger
        self._sessions = sessions
        self._leases = leases
        self._serving = serving
        self._models = models
        self._followers = followers
        rule = PromotionRule(effects, admissions)
        self.releases = StoredReleases(effects, sessions)
        self.release_requests = ReleaseRequests(
            effects, sessions, self.releases, serving.evaluate, models.is_served, rule, ledger
        )
        cleanup = Cleanup(
            effects=effects,
            sessions=sessions,
            leases=leases,
            releases=self.releases,
            deletion=self.release_requests.deletion,
            votes=rule.votes,
            submissions=submissions,
            as_owner=self._as_owner,
            delete_session=self._delete_session,
        )
        promotion = self.release_requests.promotion
        self.people = People(
            effects, admissions, ledger, self.releases, submissions, rule, sessions, promotion, cleanup.answer
        )
        effects.model_name = self.releases.model_of_session
        self.audiences = Audiences(effects, submissions, self.releases, sessions)
        effects.session_standing = self.audiences.of_session
        self._access: ObjectAccess | None = None
        if effects.community is not None:
            self._access = ObjectAccess(
                effects=effects,
                community=effects.community,
                sessions=sessions,
                releases=self.releases,
                audiences=self.audiences,
            )
        self._creation = Creation(effects, sessions, self.releases)
        self.targets = InferenceTargets(effects, sessions, self.releases)

    async def _owned(self, name: str) -> Owner:
        """Finds a session that this orchestrator owns, or that nobody does. Raises :class:`NotOwner`, which tells the client the owner."""
        owner = await self._sessions.fresh(await self._sessions.find_new(name, self._sessions.find))
        if owner.phase is Phase.FOLLOWED:
            peer, addresses = self._owner_address(owner)
            where = f" at {', '.join(addresses)}" if addresses else ", which has not been seen recently"
            raise NotOwner(f"session {owner.id} is owned by orchestrator {peer}{where}")
        if owner.log.closed:
            raise Unavailable(f"session {owner.id} is owned by another orchestrator, and cannot be read here")
        if owner.phase is Phase.DELETING:
            raise Unavailable(f"session {owner.id} is being deleted")
        if owner.phase is Phase.DELETED:
            raise UnknownName(f"session {owner.id} was deleted")
        return owner

    async def _as_owner[T](self, name: str, work: Callable[[Owner], Flow[T]]) -> T:
        """Runs ``work``, which writes to a session's log, as the session's owner. Retries if another orchestrator wrote first."""
        while True:
            owner = await self._owned(name)
            try:
                return await work(owner)
            except NoAnswer:  # Another orchestrator has written to the log meanwhile.
                name = (await self._sessions.newest(owner)).id

    def _owner_address(self, owner: Owner) -> tuple[PeerId, tuple[str, ...]]:
        peer = owner.state.owner.peer if owner.state.owner is not None else PeerId("")
        return peer, self._leases.addresses(peer)

    def _info(self, owner: Owner) -> m.SessionInfo:
        peer, addresses = self._owner_address(owner)
        state, accrued = owner.state, owner.contributor_trust.accrued()
        is_restricted = self._effects.community is not None and owner.active and owner.access.is_known
        return m.SessionInfo(
            session=owner.id,
            network=owner.model.id,
            network_name=owner.record.network_name,
            dataset=owner.record.dataset,
            state=owner.status,
            reason=owner.reason
            or owner.checkpoints.full
            or (self._leases.store_health.stalled if owner.active else ""),
            # For a followed session the log only says which commits exist.
            step=max(owner.done_step(), state.newest().step),
            steps=owner.recipe.steps,
            steps_to_replay=owner.steps_to_replay(),
            loss=owner.history.steps[-1].loss if owner.history.steps else float("nan"),
            committed_step=state.newest().step,
            epoch=owner.epoch,
            created_unix_s=owner.record.created_unix_s,
            placement=tuple(m.Location(vnode=v, peer=s.peer, worker=s.worker) for v, s in state.placement.items()),
            record=owner.record.unnamed().to_bytes(),
            measured=tuple(owner.times.values()),
            owner=peer,
            owner_addresses=addresses,
            name=owner.record.name,
            validation=json.dumps(validation) if (validation := owner.validation()) else "",
            twins=tuple(m.Twin(peer=host, twin=twin.peer) for host, twin in state.standbys.items()),
            audits=() if self._ledger is None else self._ledger.audits(owner.id, accrued),
            settled_steps=0 if self._ledger is None else self._ledger.settled_steps(owner.id, state, accrued),
            unaudited=() if self._ledger is None else self._ledger.unaudited(owner.id),
            faults=() if self._ledger is None else self._ledger.faults(owner.id),
            distrusted=tuple(sorted(owner.effects.nodes.contradicted.get(owner.id, ()))),
            learning_rate=owner.recipe.newest_rate,
            model_name=self.releases.model_of_session(owner.record),
            init_release=self.releases.init_name(owner.record),
            audience=owner.privacy.audience.value if is_restricted else "",
            left_out=owner.access.left_out() if is_restricted else "",
        )

    async def _list(self, owners: Sequence[Owner], reader: Reader | None) -> m.SessionList:
        """Describes sessions. Of one that the caller may not read, it learns the progress, but nothing that is derived from examples."""
        hidden = [owner.id for owner in owners if not await reads_session(reader, owner)]
        infos = map(self._info, owners)
        return m.SessionList(sessions=tuple(_without_results(one) if one.session in hidden else one for one in infos))

    async def answer(self, request: int, message: Any) -> m.Message | None:
        """Answers a client request; ``None`` = the response is sent separately. Raises :class:`DCNRError` to refuse the request."""
        if isinstance(message, CheckRead) and self._access is not None:
            return await self._access.check(message)
        health = self._leases.store_health
        if health.is_full and adds_data(message):
            raise store_full()
        if not isinstance(message, m.SessionQuery | m.ReadSession | m.Locate | m.GetNetwork | m.PeopleRequest):
            return await self._answer(request, message)
        # These requests change nothing or may be repeated, so they can be refused while they wait for a stalled store. A timeout would not name the cause.
        effects, pending = self._effects, True

        def late() -> None:
            if pending and health.stalled:
                effects.refuse(request, store_full() if health.is_full else StoreUnavailable(health.stalled))

        effects.after(effects.limits.create_patience_s, late)
        try:
            return await self._answer(request, message)
        finally:
            pending = False

    async def _answer(self, request: int, message: Any) -> m.Message | None:
        sessions, releases = self._sessions, self.release_requests
        if sessions.reading:
            raise Unavailable("the orchestrator has just started and is still reading its store")
        match message:
            case m.CreateNetwork():
                return await self._create_network(request, message)
            case m.ListNetworks():
                await self._wait_briefly(sessions.look_for(""))
                return m.NetworkList(networks=tuple(self._network_info(n) for n in sessions.models.values()))
            case m.GetNetwork(network=name):
                model = await sessions.find_new(name, sessions.find_model)
                return m.NetworkDefinition(network=model.id, definition=canonical_json(model.definition))
            case m.CreateSession():
                await sessions.all_fresh()
                return await self._creation.create(request, message)
            case m.GetAudiences(datasets=datasets):
                return await self.audiences.describe(datasets)
            case m.PublishDataset(dataset=id):
                return await self.audiences.publish(id)
            case m.SessionQuery(session="", reader=reader):
                await self._wait_briefly(sessions.all_fresh())
                await self._read_missing_releases()
                return await self._list(sessions.oldest_first(), reader)
            case m.SessionQuery(session=name, reader=reader):
                await self._read_missing_releases()
                owner = await sessions.fresh(await sessions.find_new(name, sessions.find))
                return await self._list([] if owner.phase is Phase.DELETED else [owner], reader)
            case m.ControlSession(session=name):
                return await self._as_owner(name, partial(self._control, request, message))
            case m.RecordVerification(session=name):
                return await self._as_owner(name, partial(self.releases.unchecked.verified, message))
            case m.CollectGarbage(session=name):
                return await self._as_owner(name, partial(self._collect, message))
            case m.FollowSession(session=name, evaluations=wanted, reader=reader):
                owner = await self._owned(name)
                if wanted:
                    await owner.history.evaluations()
                    owner = await self._owned(name)  # Reading a long log takes time, in which the owner may change.
                await check_session(reader, owner)
                with suppress(InvalidData):  # Without the data, the numbers of tokens are too high.
                    await owner.history.count_targets()
                self._followers.follow(request, owner, message, await owner.history.evaluations() if wanted else ())
            case m.FollowEvents(after=after, follow=follow, reader=reader):
                self._followers.follow_all(request, after, follow=follow, reader=reader)
            case m.Locate(session=name, vnode=vnode):
                return self._locate(await self._from_log(name), vnode)
            case m.ReadSession(session=name):
                return await self._read(await self._from_log(name), message)
            case m.ValidateSession(session=name, top_k=k):
                owner = await self._from_log(name)
                await _check_dataset(owner)
                await owner.history.count_targets()
                self._serving.validate(request, owner, k)
            case m.PromoteSession(session=name, step=step, release=release) if name:
                return await self._as_owner(name, partial(releases.release, request, step, release, promote=True))
            case m.FreezeCandidate(session=name, step=step, release=release, quota=quota):
                await self.people.voting.check_opening(quota)
                return await self._as_owner(name, partial(releases.release, request, step, release, promote=False))
            case m.ListReleases() | m.PrepareRelease() | m.CreateRelease() | m.PromoteSession():
                return await releases.answer(request, message)
            case m.RollBackModel() | m.DeleteRelease():
                return await releases.answer(request, message)
            case m.Generate(target=target):
                self._serving.generate(request, message, await self.targets.for_generation(target))
            case m.CheckFit(model=name) if name:
                return await fit_of_model(name, self.targets.for_replicas)
            case m.CheckFit(session=name):
                return await fit_of_session(await sessions.find_new(name, sessions.find), self.targets.for_replicas)
            case m.FollowReplicas():
                await self._models.follow(request, message, self.targets.for_replicas)
            case m.Forward(target=target):
                self._serving.forward(request, message, await self.targets.for_forward(target))
            case _ if isinstance(message, m.PeopleRequest):
                return await self.people.answer(message)
            case _:
                raise UsageError(f"an orchestrator does not answer {type(message).__name__}")
        return None

    async def read_people(self) -> None:
        """Reads the directory of people for a status, which must not wait for a stalled store."""
        if not self._leases.store_health.in_doubt:
            await self._wait_briefly(self.people.directory.try_fresh())

    async def _read_missing_releases(self) -> None:
        """Read the releases if a session began with one that is not known yet, as after a restart."""
        if self.releases.lacks_bases():
            await self._wait_briefly(self.releases.fresh())

    async def _from_log(self, name: str) -> Owner:
        """Finds a session and updates it from its log, even if another orchestrator owns it."""
        await self._sessions.all_fresh()
        return await self._sessions.find_new(name, self._sessions.find)

    def _wait_briefly(self, work: Flow[None]) -> Asked[None]:
        """Wait for the end of ``work``, or until a client should have an answer. The work continues in any case."""

        def ask(then: Callable[[None], None]) -> None:
            self._effects.after(self._effects.limits.answer_within_s, lambda: then(None))
            self._effects.flows.start(work, then)

        return Asked(ask)

    async def _create_network(self, request: int, message: m.CreateNetwork) -> m.NetworkCreated:
        try:
            model = analyse(from_canonical_json(message.definition))
        except (KeyError, TypeError, ValueError) as error:
            raise InvalidNetwork([f"not a model definition: {error}"]) from error
        if canonical_json(model.definition) != message.definition:
            raise InvalidNetwork(["the definition is not in its canonical form"])
        check_charter(self._effects, model.id)
        check_limit(self._effects, "parameters", model.parameter_count)
        if model.id not in self._sessions.models:
            await self._wait_briefly(self.releases.fresh())
            self.releases.check_name(model.definition.name)
        key = definition_key(model.id)

        def late(reason: str) -> None:
            self._effects.refuse(request, StoreUnavailable(f"{key} could not be stored: {reason}"))

        existing = await self._effects.write(key, message.definition, late)
        if existing not in (None, message.definition):
            raise CorruptObject(f"{key} is damaged in the store: delete it there, then create the model again")
        self._sessions.models[model.id] = model
        return m.NetworkCreated(network=model.id)

    @staticmethod
    def _network_info(model: Model) -> m.NetworkInfo:
        return m.NetworkInfo(
            network=model.id,
            name=model.definition.name,
            parameters=model.parameter_count,
            vnodes=len(model.vnodes),
        )

    # --- sessions -------------------------------------------------------------------------------------------

    async def _control(self, request: int, message: m.ControlSession, owner: Owner) -> m.Controlled | None:
        if message.action == "extend" and _is_extended(owner, message):
            return m.Controlled(session=owner.id, state=owner.status)
        match message.action:
            case "stop":
                await owner.control.stop()
            case "suspend":
                owner.control.suspend()
            case "resume":
                await self._resume(owner)
            case "extend":
                await self._resume(owner, _extension(owner, message))
            case "delete":
                await self._delete_session(owner)
            case action:
                raise UsageError(f"unknown action {action!r}: expected stop, suspend, resume, extend or delete")
        self._effects.respond(request, m.Controlled(session=owner.id, state=owner.status))
        self._sessions.place_if_waiting()
        if message.action == "suspend":
            owner.advance()
        elif message.action in ("resume", "extend"):
            owner.placing.place()
        return None

    async def _delete_session(self, owner: Owner) -> None:
        if owner.state.audits.verdicts:
            await self.releases.fresh()
            await self.releases.unchecked.outlast(owner)
        await owner.control.delete()
        await self._wait_briefly(self._sessions.remove(owner))

    async def _resume(self, owner: Owner, extension: Extension | None = None) -> None:
        check_charter(self._effects, owner.model.id, owner.record.dataset)
        await _check_dataset(owner)
        if owner.state.status in ENDED:
            check_limit(self._effects, "sessions", 1 + self._sessions.unfinished)
        if await self._effects.read(dataset.manifest_key(owner.record.dataset)) is None:
            raise Refused(f"its dataset {owner.record.dataset[:12]} was deleted: add the same data again first")
        try:
            targets = await load_targets(self._effects, owner.model, owner.record)
        except InvalidData as error:
            raise Refused(str(error)) from error
        if owner.log.closed:
            raise NoAnswer  # Another orchestrator has continued the session meanwhile.
        owner.batches.targets = targets
        await owner.control.resume(extension)

    async def _collect(self, message: m.CollectGarbage, owner: Owner) -> m.Garbage:
        keys = await owner.checkpoints.collect(delete=message.delete)
        self._effects.emit("garbage_collected", owner.id, {"objects": len(keys), "deleted": message.delete})
        return m.Garbage(session=owner.id, keys=keys)

    def _locate(self, owner: Owner, vnode: Any) -> m.Located:
        spot = owner.state.placement.get(vnode)
        if spot is None:
            raise UsageError(f"session {owner.id} has no VNode {vnode!r} placed")
        node = self._effects.nodes.get(spot.peer)
        return m.Located(
            peer=spot.peer,
            addresses=node.descriptor.addresses if node else (),
            instance=owner.state.instance,
            log_index=LogIndex(owner.state.instance),
        )

    async def _read(self, owner: Owner, asked: m.ReadSession) -> m.SessionFiles:
        """A session's record and complete log, with access tokens, so that a client can verify or load it. A PNode's machine gets no
        token for the examples of a private session in which it takes no part."""
        await check_session(asked.reader, owner)
        caller = PeerId(asked.caller)
        gets_rows = has_role(self._effects, caller) or takes_part(owner, caller) or await reads_session(GUEST, owner)
        entries = await read_entries(self._effects, owner.id, 1)
        try:
            commits = replay(entries).commits
        except ProtocolError as error:
            raise StoreError(f"session {owner.id}: {error}") from error
        return m.SessionFiles(
            session=owner.id,
            record=owner.record.unnamed().to_bytes(),
            definition=canonical_json(owner.written.definition),
            entries=tuple(entries),
            commits=tuple(m.CommitInfo(step=c.step, manifest=c.manifest) for c in commits if c.manifest is not None),
            token=self._effects.token(f"objects/{owner.id}/read"),
            rows_token=self._effects.token(f"rows/{owner.record.dataset}") if gets_rows else "",
        )


async def _check_dataset(owner: Owner) -> None:
    """Reads who may take part in a session. Raises :class:`Refused` if nobody may get its examples."""
    if (await owner.access.refresh()).withdrawn:
        raise Refused(f"its dataset {WITHDRAWN_TEXT}")


def _without_results(info: m.SessionInfo) -> m.SessionInfo:
    return replace(info, loss=math.nan, validation="", reason="" if info.state == Phase.FAILED else info.reason)


def _is_extended(owner: Owner, message: m.ControlSession) -> bool:
    """Whether the session already has the requested steps, because the client repeats a request whose answer was lost."""
    if not owner.state.extensions or not (owner.active or owner.phase is Phase.FINISHED):
        return False
    newest = owner.state.extensions[-1]
    return message.steps == newest.steps and message.learning_rate in (0.0, newest.learning_rate)


def _extension(owner: Owner, message: m.ControlSession) -> Extension:
    """Validates a request to extend a session, and returns the new total of steps with their learning rate. Raises :class:`UsageError`."""
    recipe = owner.recipe
    if message.steps <= recipe.steps:
        raise UsageError(
            f"session {owner.id} has {recipe.steps} steps: give a larger number than {message.steps}, which is the new total"
        )
    rate = message.learning_rate or recipe.learning_rate(recipe.steps + 1)
    if rate == 0:
        raise UsageError(
            f"the learning rate of session {owner.id} ends at 0, so more steps would change nothing: give one for them (--lr)"
        )
    recipe.extended(message.steps, rate)  # Check the values before they are in the log.
    return Extension(steps=message.steps, learning_rate=rate)
