"""Answers the requests about people: the table of who may send each, the directory's lists, and provenance."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import cycle, groupby
from typing import Any, Protocol

from dcnr.community.membership.community import NO_COMMUNITY
from dcnr.community.membership.names import invented
from dcnr.community.people.corrections import unanswered
from dcnr.community.people.directory import OWNER, Directory, Person
from dcnr.community.people.examples import checked_ids
from dcnr.community.people.joining import not_confirmed
from dcnr.community.people.log import checked_id, checked_time
from dcnr.community.people.machines import owner_of
from dcnr.community.people.organizers import Actor, check_organizer
from dcnr.community.trust.readers import TRUSTED, Audience, Privacy, charter_audience, may_read, questions_privacy
from dcnr.errors import UnknownName, UsageError
from dcnr.ids import PeerId, SessionId
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.changes import PeopleChanges
from dcnr.orchestrator.people.corrections import list_corrections
from dcnr.orchestrator.people.documents import PRODUCER, StoredDocuments
from dcnr.orchestrator.people.encoder import StoredEncoder
from dcnr.orchestrator.people.erasure import Erasure
from dcnr.orchestrator.people.erasure_plans import ErasurePlans
from dcnr.orchestrator.people.gateways import announcement, link_url, server_urls
from dcnr.orchestrator.people.join_links import JoinLinks
from dcnr.orchestrator.people.logbook import logbook_page
from dcnr.orchestrator.people.machines import Machines
from dcnr.orchestrator.people.moderation import Moderation
from dcnr.orchestrator.people.promotion import Promoter, PromotionRule
from dcnr.orchestrator.people.rebinding import Rebinding
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.people.training_record import audits
from dcnr.orchestrator.people.trainings import Trainings
from dcnr.orchestrator.people.voting import Voting
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session.release import Release, training_key
from dcnr.protocol.session.standby import RETRACT, SUBMIT

type _Reply = m.Message | dict[str, Any]
type _CleanUp = Callable[[m.CleanupRequest], Flow[_Reply]]
type _Route = Callable[[Any, Actor], Flow[_Reply]]


class _Personal(Protocol):
    """A request that has a personal key."""

    @property
    def key(self) -> str: ...


def _route[M, S](
    kind: type[M], sender: Callable[[M, Actor], Flow[S]], handler: Callable[[M, S], Flow[_Reply]]
) -> tuple[type, _Route]:
    """A row of :meth:`People._table`. ``sender`` identifies the sender for ``handler``, or raises the refusal."""

    async def answer(message: M, actor: Actor) -> _Reply:
        return await handler(message, await sender(message, actor))

    return kind, answer


class People:
    """The handlers of all requests about people, submissions, documents, votes and provenance."""

    def __init__(
        self,
        effects: Effects,
        admissions: Admissions | None,
        ledger: StoredLedger | None,
        releases: StoredReleases,
        submissions: StoredSubmissions,
        rule: PromotionRule,
        sessions: Sessions,
        promotion: Promoter,
        clean_up: _CleanUp,
    ) -> None:
        self._effects = effects
        self._admissions = admissions
        self._ledger = ledger
        self._releases = releases
        self._votes = rule.votes
        self.directory = StoredLog(effects, Directory())
        self.submissions = submissions
        self._rebinding = Rebinding(effects, submissions)
        self._moderation = Moderation(effects, submissions, self.directory, self._rebinding)
        self._documents = StoredDocuments(effects, submissions)
        self._encoder = StoredEncoder(effects, self.submissions)
        self._changes = PeopleChanges(effects, self.directory, self.submissions, rule.votes)
        plans = ErasurePlans(effects, self.directory, self.submissions, rule.votes, releases, sessions)
        self.erasure = Erasure(plans, self._changes)
        self._links = JoinLinks(effects, self.directory, self.submissions, self._changes)
        self.machines: Machines | None = None
        if effects.community is not None and admissions is not None:
            self.machines = Machines(effects, effects.community, admissions, self.directory)
        self.voting = Voting(effects, rule.votes, self.directory, self.submissions, releases)
        self.trainings = Trainings(effects, self.voting, sessions, promotion)
        self._invites: dict[str, str] = {}
        """Cache of the invite with which each PNode has joined."""
        self._routes = dict(self._table(clean_up))

    @property
    def unconfirmed(self) -> int:
        """Number of unconfirmed people as far as the directory has been read: a status must not wait for the store."""
        return sum(person.unconfirmed for person in self.directory.state.people.values())

    @property
    def has_people(self) -> bool:
        """Whether this is a community with people, as far as the directory has been read."""
        return self._effects.community is not None and bool(self.directory.state.people)

    @property
    def lacks_organizer(self) -> bool:
        """Whether a community has people but no organizer, as far as the directory has been read."""
        return self.has_people and not any(person.organizer for person in self.directory.state.people.values())

    async def follow(self) -> None:
        """Replays the logs as they grow, so that a standby has its states and their snapshots before it is asked."""
        logs: tuple[StoredLog[Any], ...] = self.directory, self._votes, self.submissions.log
        for log in cycle(logs):
            await log.try_fresh()
            await self._effects.pause(self._effects.limits.mirror_interval_s)

    async def answer(self, message: m.Message) -> m.Message:
        """Answers a request. Raises :class:`~dcnr.errors.DCNRError` to refuse it."""
        self.submissions.start_sweeping()
        if isinstance(message, m.AsOrganizer):
            reply = await self._answer_organizer(message)
        else:
            reply = await self._answer(message, self._actor(getattr(message, "by", "")))
        return reply if isinstance(reply, m.Message) else m.Document(json=json.dumps(reply).encode())

    def _actor(self, key: str) -> Actor:
        community = self._effects.community
        return Actor(key=key, is_producer=not key or community is None or key in community.charter.producers)

    async def _answer_organizer(self, message: m.AsOrganizer) -> _Reply:
        organizer = await self._anybody(message.key)
        check_organizer(organizer)
        request: Any = message.request
        if hasattr(request, "by"):  # The server has not stamped it.
            request = replace(request, by="")
        reply: Any = await self._answer(request, Actor(organizer=organizer.id))
        return reply if isinstance(reply, dict | m.Document) else asdict(reply)

    async def _answer(self, message: m.Message, actor: Actor) -> _Reply:
        if (route := self._routes.get(type(message))) is not None:
            return await route(message, actor)
        if isinstance(message, m.MachineRequest):
            raise UsageError(NO_COMMUNITY)
        if isinstance(message, m.CheckOrganizer):  # It arrives only inside ``AsOrganizer``, whose key was checked.
            return {}
        raise UsageError(f"an orchestrator does not answer {type(message).__name__}")

    def _table(self, clean_up: _CleanUp) -> list[tuple[type, _Route]]:
        """Each request, who may send it, and its handler."""

        async def by_role(message: object, actor: Actor) -> Actor:
            """Accepts the roles of :mod:`~dcnr.community.membership.callers`, and organizers by ``AsOrganizer``."""
            return actor

        async def anybody(message: _Personal, actor: Actor) -> Person:
            return await self._anybody(message.key)

        async def confirmed(message: _Personal, actor: Actor) -> Person:
            return await self._confirmed(message.key)

        async def confirmed_to_cancel(message: m.WithdrawExamples, actor: Actor) -> Person:
            return await (confirmed if message.canceled else anybody)(message, actor)

        async def confirmed_or_keyless(message: _Personal, actor: Actor) -> str:
            """The id of a confirmed person; '' = a caller in a community who has no personal key."""
            return (await confirmed(message, actor)).id if message.key or self._effects.community is None else ""

        def naming[M](handler: Callable[[M, Actor], Flow[dict[str, Any]]]) -> Callable[[M, Actor], Flow[_Reply]]:
            """Adds to a handler's reply the corrections that it has sent to review."""
            return lambda message, actor: self._rebinding.naming(partial(handler, message, actor))

        links, erasure, moderation, documents = self._links, self.erasure, self._moderation, self._documents
        voting, trainings, encoder = self.voting, self.trainings, self._encoder
        table = [
            _route(m.ChangePerson, by_role, self._change_person),
            _route(m.SetOrganizer, by_role, self._set_organizer),
            _route(m.ListPeople, by_role, self._list_people),
            _route(m.ListPersonalKeys, by_role, self._list_keys),
            _route(m.AnnounceGateway, by_role, self._announce_gateway),
            _route(m.CreateJoinLink, by_role, links.create),
            _route(m.ListJoinLinks, by_role, lambda message, _: links.list()),
            _route(m.RevokeJoinLink, by_role, links.revoke),
            _route(m.JoinByLink, by_role, lambda message, _: links.join(message)),
            _route(m.ListPeopleChanges, confirmed, self._list_changes),
            _route(m.GetProfile, anybody, self._profile),
            _route(m.SetConsent, confirmed, self._set_consent),
            _route(m.OpenQuestions, confirmed, self._open_questions),
            _route(m.GetOwnData, anybody, erasure.own_data),
            _route(m.RequestErasure, anybody, erasure.request),
            _route(m.ListErasable, by_role, lambda message, _: erasure.erasable()),
            _route(m.GetErasurePlan, by_role, lambda message, _: erasure.plan(message)),
            _route(m.ErasePerson, by_role, naming(erasure.erase)),
            _route(m.SubmitExamples, confirmed, self._submit),
            _route(m.SubmitQuestion, confirmed, self._submit),
            _route(m.WithdrawExamples, confirmed_to_cancel, self._withdraw),
            _route(m.ListSubmissions, anybody, self._list_submissions),
            _route(m.ListCorrections, by_role, self._list_corrections),
            _route(m.ListApproved, by_role, self._list_approved),
            _route(m.RecordDataset, by_role, lambda message, _: self.submissions.record(message)),
            _route(m.ReviewSubmission, confirmed, lambda message, person: moderation.review(person.id, message)),
            _route(m.UndoReview, confirmed, lambda undo, who: moderation.undo(who.id, undo.submission, undo.seen)),
            _route(m.ListToCorrect, confirmed, lambda message, _: moderation.to_correct(message.before)),
            _route(m.SearchSubmissions, by_role, moderation.search),
            _route(m.ModerateSubmission, by_role, naming(moderation.moderate)),
            _route(m.AddDocument, by_role, naming(lambda message, actor: documents.add(message, PRODUCER, actor))),
            _route(m.UploadDocument, confirmed, lambda upload, author: documents.add(upload, author, Actor())),
            _route(m.SetDocumentDate, by_role, documents.set_date),
            _route(m.KeepAddressing, by_role, documents.keep_addressing),
            _route(m.RestoreDocument, by_role, naming(documents.restore)),
            _route(m.RetireDocument, by_role, naming(documents.retire)),
            _route(m.ListHistory, by_role, lambda message, _: documents.history(message)),
            _route(m.ListDocuments, by_role, lambda message, _: documents.list(message)),
            _route(m.ReadDocuments, by_role, lambda message, _: documents.read(message)),
            _route(m.AddEncoderPiece, by_role, lambda message, _: encoder.add(message)),
            _route(m.SetEncoder, by_role, lambda message, _: encoder.choose(message)),
            _route(m.ReadEncoderPiece, by_role, self._read_encoder_piece),
            _route(m.OpenVote, by_role, lambda message, _: voting.open(message)),
            _route(m.CloseVote, by_role, lambda message, actor: voting.close(message.vote, actor.organizer)),
            _route(m.GetTally, confirmed_or_keyless, lambda get, who: voting.tally(get.vote, who, ballots=get.ballots)),
            _route(m.PrepareBallot, confirmed, lambda message, person: voting.prepare(person.id, message)),
            _route(m.CastBallot, confirmed, lambda message, person: voting.cast(person.id, message)),
            _route(m.GetTraining, by_role, lambda message, _: trainings.describe(message)),
            _route(m.RequestTraining, by_role, trainings.request),
            _route(m.CancelTraining, by_role, trainings.cancel),
            _route(m.ReportTraining, by_role, lambda message, _: trainings.report(message)),
            _route(m.PromoteSession, by_role, trainings.promote),
            _route(m.RollBackModel, by_role, trainings.roll_back),
            _route(m.PlanCleanup, by_role, lambda message, _: clean_up(message)),
            _route(m.CleanUp, by_role, lambda message, _: clean_up(message)),
            _route(m.GetProvenance, by_role, lambda message, _: self._provenance(message)),
        ]
        if (machines := self.machines) is not None:
            table += [
                _route(m.LendMachine, confirmed, machines.lend),
                _route(m.DecideMachine, confirmed, machines.decide),
                _route(m.ListOwnMachines, confirmed, lambda message, person: machines.list_own(person)),
                _route(m.ProposeMachine, by_role, machines.propose),
                _route(m.ListMachines, by_role, lambda message, _: machines.list_all()),
            ]
        return table

    async def _anybody(self, key: str) -> Person:
        """Authenticates a request about the person's own data, which she may make before her confirmation."""
        return (await self.directory.fresh()).authenticate(key, community=self._effects.community is not None)

    async def _confirmed(self, key: str) -> Person:
        """Authenticates every other request. Raises :class:`~dcnr.errors.Refused` for an unconfirmed person."""
        if (person := await self._anybody(key)).unconfirmed:
            raise not_confirmed()
        return person

    # --- submissions ----------------------------------------------------------------------------------------

    async def _submit(self, message: m.SubmitExamples | m.SubmitQuestion, author: Person) -> _Reply:
        if isinstance(message, m.SubmitExamples):
            examples, edited = message.examples, message.edited
        else:
            examples, edited = (unanswered(message.question).to_bytes(),), ""
        if message.ids_only:
            return await self.submissions.ids_of(author, examples)
        return await self.submissions.submit(author, examples, edited, message.seen)

    async def _withdraw(self, message: m.WithdrawExamples, person: Person) -> _Reply:
        if message.canceled:
            return await self.submissions.cancel(person, checked_ids(message.submissions))
        ids = None if message.everything else message.submissions
        withdrawal = partial(self.submissions.withdraw, person.id, ids, message.seen)
        return await self._rebinding.naming(withdrawal, questions=not person.unconfirmed)

    async def _list_submissions(self, message: m.ListSubmissions, person: Person) -> _Reply:
        await self._rebinding.check()
        if message.ids:
            return await self.submissions.followed(person.id, message.ids)
        return await self.submissions.own(person.id, message.before, documents=message.documents)

    async def _list_corrections(self, message: m.ListCorrections, _: Actor) -> _Reply:
        directory = await self.directory.fresh()
        return await list_corrections(self._effects, self.submissions, directory, frozenset(message.known))

    async def _list_approved(self, message: m.ListApproved, _: Actor) -> _Reply:
        await self._rebinding.check()
        return await self.submissions.approved(message)

    async def _read_encoder_piece(self, message: m.ReadEncoderPiece, _: Actor) -> _Reply:
        return m.EncoderPiece(data=await self._encoder.read(message.sha256))

    async def deliver(self, entries: Sequence[Mapping[str, Any]], *, set_aside: bool = False) -> None:
        """Applies the withdrawals and submissions of a standby's queue, or those that were ``set_aside``."""
        self.submissions.start_sweeping()
        for entry in entries:
            if entry["do"] == RETRACT:
                await self.submissions.retract(entry["person"], entry["id"])

        def request(entry: Mapping[str, Any]) -> tuple[float, str, str]:
            return entry["unix_s"], entry["person"], entry["edited"]

        submitted = sorted((entry for entry in entries if entry["do"] == SUBMIT), key=request)
        for (unix_s, person, edited), batch in groupby(submitted, request):
            queued = {entry["id"]: entry["example"] for entry in batch}
            if author := await self._delivered_author(person, unix_s, set_aside=set_aside):
                await self.submissions.deliver(author, queued, min(unix_s, self._effects.unix_s()), edited)
            await self.submissions.conclude(list(queued))

    async def deliver_document(self, entry: Mapping[str, Any]) -> None:
        """Applies a document that was set aside, unless it has arrived, or is not wanted any more."""
        id, unix_s = checked_id(entry["id"]), min(checked_time(entry["unix_s"]), self._effects.unix_s())
        person = str(entry["person"])
        author = await self._delivered_author(person, unix_s, set_aside=True) if person else PRODUCER
        if author is not None and (await self.submissions.fresh()).awaits(id):
            await self._documents.deliver(entry, author, unix_s)
        await self.submissions.conclude([id])

    async def _delivered_author(self, person: str, unix_s: float, *, set_aside: bool) -> Person | None:
        """Returns the author of a delivered submission; ``None`` = it is dropped. A standby has queued a removed
        person's without knowing of the removal, while a store has accepted one that was set aside. Removed and unknown
        authors count as unconfirmed."""
        directory, emptied = await self.directory.fresh(), (await self.submissions.fresh()).emptied
        if set_aside and person in emptied and (unix_s <= emptied[person] or person in directory.removed):
            return None
        if not person or (person in directory.removed and not set_aside):
            return None
        return replace(directory.people.get(person) or Person(id=person, name="", unconfirmed=True))

    # --- the directory --------------------------------------------------------------------------------------

    async def _change_person(self, message: m.ChangePerson, actor: Actor) -> _Reply:
        person, outcome = await self._changes.change(message, actor)
        return replace(await self._list([person]), **outcome)

    async def _set_organizer(self, message: m.SetOrganizer, actor: Actor) -> _Reply:
        return await self._list([await self._changes.set_organizer(message, actor)])

    async def _list_people(self, message: m.ListPeople, _: Actor) -> _Reply:
        return await self._list(list((await self.directory.fresh()).people.values()))

    async def _list_keys(self, message: m.ListPersonalKeys, _: Actor) -> _Reply:
        directory = await self.directory.fresh()
        position = directory.position  # It may grow while the list is made.
        if message.position and message.position == position:
            return m.PersonList(people=(), url="", position=position)
        # A gateway sees the questions of those whose keys it accepts.
        people = [
            person
            for person in directory.people.values()
            if may_read(message.reader or TRUSTED, Privacy(audience=Audience.TRUSTED, person=person.id))
        ]
        return replace(await self._list(people, names=False), position=position)

    async def _announce_gateway(self, message: m.AnnounceGateway, _: Actor) -> _Reply:
        await self.directory.commit(lambda directory: announcement(self._effects, directory, message))
        return await self._list([])

    async def _list_changes(self, message: m.ListPeopleChanges, _: Person) -> _Reply:
        return await logbook_page(self.directory.state, self._releases, message.before)

    async def _set_consent(self, message: m.SetConsent, person: Person) -> _Reply:
        outcome = await self.directory.act(lambda directory: directory.consent(person, message.named))
        return await self._profile(message, person) | outcome

    async def _open_questions(self, message: m.OpenQuestions, person: Person) -> _Reply:
        outcome = await self.directory.act(lambda directory: directory.open_questions(person, message.opened))
        return await self._profile(message, person) | outcome

    async def _profile(self, message: _Personal, person: Person) -> dict[str, Any]:
        community = self._effects.community
        urls = server_urls(self._effects, self.directory.state) or (self.directory.state.url,)
        standbys = () if person.unconfirmed else self._standby_urls  # They may be in members' homes.
        return {
            "person": person.id,
            "name": person.name,
            "named": person.named,
            "opened_questions": person.opened_questions,
            "charter_audience": Audience.TRUSTED if community is None else charter_audience(community.charter),
            "community": "" if community is None else community.charter.name,
            "approvals": 0 if community is None else community.charter.approvals,
            "erasure": person.erasure,
            "unconfirmed": person.unconfirmed,
            "organizer": person.organizer,
            "organizers": [] if person.unconfirmed else self.directory.state.organizer_names(),
            "newcomers": self.unconfirmed if person.organizer else 0,
            "gateways": list(dict.fromkeys(filter(None, (*urls, *standbys)))),
        }

    @property
    def _standby_urls(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(standby.url for standby in self._effects.standbys if standby.url))

    async def _list(self, people: list[Person], *, names: bool = True) -> m.PersonList:
        records = {} if self._ledger is None else self._ledger.records
        credit = dict.fromkeys(self._effects.nodes, 0)
        credit |= {peer: max(record.credit_flops, 0) for peer, record in records.items()}
        work: dict[str, list[int]] = {}
        for peer, owner in (await self._owners(credit)).items():
            work.setdefault(owner, []).append(credit[PeerId(peer)])
        community = self._effects.community
        infos = tuple(
            m.PersonInfo(
                person=person.id,
                name=person.name if names else "",
                key_sha256=person.key_sha256,
                added_unix_s=person.added_unix_s,
                named=person.named,
                machines=len(work.get(person.id, ())),
                flops=float(sum(work.get(person.id, ()))),
                link=person.link,
                unconfirmed=person.unconfirmed,
                organizer=person.organizer,
                seen=self.directory.state.revision(person.id),
                questions=None
                if community is None
                else questions_privacy(community.charter, person.id, person.opened_questions),
            )
            for person in people
        )
        voting = bool(people) and (await self._votes.fresh()).running is not None
        return m.PersonList(
            people=infos,
            url=link_url(self._effects, self.directory.state),
            server_urls=server_urls(self._effects, self.directory.state),
            voting=voting,
            standby_urls=self._standby_urls,
            preempts=True,
            links=tuple(self.directory.state.links),
        )

    async def _owners(self, peers: Collection[str]) -> dict[str, str]:
        """Returns who gets each PNode's credit, if anybody: its owner, or else the person whose invite it has used."""
        if (admissions := self._admissions) is None:
            return dict.fromkeys(peers, OWNER)
        owners = {invite: person.id for person in self.directory.state.people.values() for invite in person.invites}
        owned = {peer: owner for peer in peers if (owner := owner_of(self.directory.state, peer))}
        peers = list(peers) if owners else []
        # The members of a revoked invite were excluded, and may have joined with another one since.
        revoked = () if self._effects.community is None else self._effects.community.revoked
        unknown = [peer for peer in peers if peer not in self._invites or self._invites[peer] in revoked]
        members = await concurrently(self._effects, lambda peer: admissions.member(PeerId(peer)), unknown)
        self._invites |= {peer: invite for peer, (_, invite) in zip(unknown, members, strict=True)}
        return {peer: owners[self._invites[peer]] for peer in peers if self._invites[peer] in owners} | owned

    # --- provenance -----------------------------------------------------------------------------------------

    async def _provenance(self, message: m.GetProvenance) -> dict[str, Any]:
        releases = self._releases
        await releases.fresh()
        visible = [entry for entry in releases.entries() if not message.promoted_only or entry["promoted"]]
        if not message.release:
            return {"releases": visible[::-1]}
        release = releases.named(message.release)
        entry = next((entry for entry in visible if release is not None and entry["id"] == release.id), None)
        if release is None or entry is None:
            kind = "promoted release" if message.promoted_only else "release"
            raise UnknownName(f"there is no {kind} {message.release[:80]!r}")
        vote = (await self._votes.fresh()).about(release.id)
        lora = "" if release.lora is None else str(release.lora)
        made = {"origin": dict(release.origin), "licence": release.licence, "lora": lora, "dataset": release.dataset}
        trained = await self._training(release) if "session" in release.origin else {}
        if unchecked := releases.unchecked.of_release(release.id):
            trained["unchecked"] = list(map(asdict, unchecked))
        return entry | made | trained | {"vote": None if vote is None else vote.summary()}

    async def _training(self, release: Release) -> dict[str, Any]:
        """Returns who and what has contributed to a release that was trained in this network."""
        record: dict[str, Any] = {"machines": {}, "audits": {}, "final": True, "validation_losses": []}
        with suppress(ValueError):  # A stored release may have no training record.
            record |= json.loads(await self._effects.read(training_key(release.id)) or b"")
        newest = audits(self._ledger, SessionId(str(release.origin["session"])))
        # The ledger settles the last steps some time after they are done.
        audited = newest if record["final"] and newest.get("steps") else record["audits"]
        machines = dict.fromkeys(audited.get("steps", ()), "") | record["machines"]
        directory = await self.directory.fresh()
        owners = await self._owners(machines)
        agreed = {peer for peer, id in owners.items() if (owner := directory.get(id)) is not None and owner.named}
        version = (await self.submissions.log.fresh()).datasets.get(release.dataset)
        steps = audited.get("steps", {}).values()
        return {
            "dataset_version": None if version is None else version.number,
            "authors": self._credits({} if version is None else version.authors),
            "reviewers": self._credits({} if version is None else version.reviewers),
            "volunteers": self._credits(Counter(owners.values())),
            "machines": {
                "named": sorted(machines[peer] or invented(peer) for peer in agreed),
                "others": len(machines) - len(agreed),
            },
            "audits": {
                "steps": sum(all_steps for all_steps, _ in steps),
                "audited_steps": sum(audited_steps for _, audited_steps in steps),
                "quarantines": audited["quarantines"],
            }
            if audited
            else None,
            "community": self._effects.community is not None,
            "validation_losses": record["validation_losses"],
        }

    def _credits(self, counts: Mapping[str, int]) -> dict[str, Any]:
        """Names the confirmed people who agree to it, the most active first, and counts the others."""
        people = (self.directory.state.get(id) for id in sorted(counts, key=lambda id: -counts[id]))
        named = [person.name for person in people if person is not None and person.named and not person.unconfirmed]
        return {"named": named, "others": len(counts) - len(named)}
