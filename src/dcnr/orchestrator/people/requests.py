"""Answers the requests of :mod:`dcnr.protocol.messages.people`: authenticates the person, manages the directory, and assembles provenance."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from itertools import cycle, groupby
from typing import Any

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
from dcnr.errors import Unavailable, UnknownName, UsageError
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
        self.erasure = Erasure(plans, self._changes, self._anybody)
        self._links = JoinLinks(effects, self.directory, self.submissions, self._changes)
        self.machines: Machines | None = None
        if effects.community is not None and admissions is not None:
            self.machines = Machines(effects, effects.community, admissions, self.directory, self._confirmed)
        self.voting = Voting(effects, rule.votes, self.directory, self.submissions, releases)
        self.trainings = Trainings(effects, self.voting, sessions, promotion)
        self._invites: dict[str, str] = {}
        """Cache of the invite with which each PNode has joined."""
        self.clean_up: Callable[[m.CleanupRequest], Flow[dict[str, Any]]]
        """The handler of requests to free space, which needs the sessions."""

    @property
    def unconfirmed(self) -> int:
        """Number of unconfirmed people at the last request about people. It needs no store, which a status must not wait for."""
        return sum(person.unconfirmed for person in self.directory.state.people.values())

    @property
    def has_people(self) -> bool:
        """Whether this is a community with people, as far as the directory has been read."""
        return self._effects.community is not None and bool(self.directory.state.people)

    @property
    def lacks_organizer(self) -> bool:
        """Whether a community has people but no organizer, as far as the directory has been read."""
        return self.has_people and not any(person.organizer for person in self.directory.state.people.values())

    async def read_directory(self) -> None:
        with suppress(Unavailable):
            await self.directory.fresh()

    async def follow(self) -> None:
        """Replays the logs as they grow, so that a standby has its states and their snapshots before anybody asks it."""
        logs: tuple[StoredLog[Any], ...] = self.directory, self._votes, self.submissions.log
        for log in cycle(logs):
            with suppress(Unavailable):
                await log.fresh()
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

    async def _answer_organizer(self, message: m.AsOrganizer) -> m.Message | dict[str, Any]:
        organizer = await self._anybody(message.key)
        check_organizer(organizer)
        request: Any = message.request
        if hasattr(request, "by"):  # The server has not stamped it.
            request = replace(request, by="")
        reply: Any = await self._answer(request, Actor(organizer=organizer.id))
        return reply if isinstance(reply, dict | m.Document) else asdict(reply)

    async def _answer(self, message: m.Message, actor: Actor) -> m.Message | dict[str, Any]:
        match message:
            case m.ChangePerson():
                person, outcome = await self._changes.change(message, actor)
                return replace(await self._list([person]), **outcome)
            case m.SetOrganizer():
                return await self._list([await self._changes.set_organizer(message, actor)])
            case m.ListPeopleChanges(key=key, before=before):
                await self._confirmed(key)
                return await logbook_page(self.directory.state, self._releases, before)
            case m.ListPeople():
                return await self._list(list((await self.directory.fresh()).people.values()))
            case m.ListPersonalKeys(reader=reader, position=position):
                directory = await self.directory.fresh()
                if position and position == directory.position:
                    return m.PersonList(people=(), url="", position=position)
                # A gateway sees the questions of those whose keys it accepts.
                people = [
                    person
                    for person in directory.people.values()
                    if may_read(reader or TRUSTED, Privacy(audience=Audience.TRUSTED, person=person.id))
                ]
                position = directory.position  # It may grow while the list is made.
                return replace(await self._list(people, names=False), position=position)
            case _ if isinstance(message, m.MachineRequest):
                if self.machines is None:
                    raise UsageError(NO_COMMUNITY)
                return await self.machines.answer(message, actor)
            case m.CreateJoinLink():
                return await self._links.create(message, actor)
            case m.ListJoinLinks():
                return await self._links.list()
            case m.RevokeJoinLink():
                return await self._links.revoke(message, actor)
            case m.JoinByLink():
                return await self._links.join(message)
            case m.AnnounceGateway():
                await self.directory.commit(lambda directory: announcement(self._effects, directory, message))
                return await self._list([])
            case m.ErasePerson():
                return await self._rebinding.naming(partial(self.erasure.answer, message, actor))
            case _ if isinstance(message, m.ErasureRequest):
                return await self.erasure.answer(message, actor)
            case m.GetProfile(key=key):
                return self._profile(await self._anybody(key))
            case m.SetConsent(key=key, named=named):
                person = await self._confirmed(key)
                outcome = await self.directory.act(lambda directory: directory.consent(person, named))
                return self._profile(person) | outcome
            case m.OpenQuestions(key=key, opened=opened):
                person = await self._confirmed(key)
                outcome = await self.directory.act(lambda directory: directory.open_questions(person, opened))
                return self._profile(person) | outcome
            case m.SubmitExamples() | m.SubmitQuestion():
                return await self._submit(message)
            case m.ListCorrections(known=known):
                directory = await self.directory.fresh()
                return await list_corrections(self._effects, self.submissions, directory, frozenset(known))
            case m.WithdrawExamples(key=key, submissions=ids, canceled=True):
                return await self.submissions.cancel(await self._confirmed(key), checked_ids(ids))
            case m.WithdrawExamples(key=key, submissions=ids, everything=everything, seen=seen):
                person = await self._anybody(key)
                withdrawal = partial(self.submissions.withdraw, person.id, None if everything else ids, seen)
                return await self._rebinding.naming(withdrawal, questions=not person.unconfirmed)
            case m.ListSubmissions(key=key, before=before, documents=documents):
                person = await self._anybody(key)
                await self._rebinding.check()
                if message.ids:
                    return await self.submissions.followed(person.id, message.ids)
                return await self.submissions.own(person.id, before, documents=documents)
            case m.ReviewSubmission(key=key):
                return await self._moderation.review((await self._confirmed(key)).id, message)
            case m.UndoReview(key=key, submission=id, seen=seen):
                return await self._moderation.undo((await self._confirmed(key)).id, id, seen)
            case m.ListToCorrect(key=key, before=before):
                await self._confirmed(key)
                return await self._moderation.to_correct(before)
            case m.SearchSubmissions():
                return await self._moderation.search(message, actor)
            case m.ModerateSubmission():
                return await self._rebinding.naming(lambda: self._moderation.moderate(message, actor))
            case m.AddDocument():
                return await self._rebinding.naming(lambda: self._documents.add(message, PRODUCER, actor))
            case m.UploadDocument(key=key):
                return await self._documents.add(message, await self._confirmed(key), actor)
            case m.SetDocumentDate():
                return await self._documents.set_date(message, actor)
            case m.KeepAddressing():
                return await self._documents.keep_addressing(message, actor)
            case m.RestoreDocument():
                return await self._rebinding.naming(lambda: self._documents.restore(message, actor))
            case m.RetireDocument():
                return await self._rebinding.naming(lambda: self._documents.retire(message, actor))
            case m.ListHistory():
                return await self._documents.history(message)
            case m.ListDocuments():
                return await self._documents.list(message)
            case m.ReadDocuments():
                return await self._documents.read(message)
            case m.AddEncoderPiece():
                return await self._encoder.add(message)
            case m.SetEncoder():
                return await self._encoder.choose(message)
            case m.ReadEncoderPiece(sha256=sha256):
                return m.EncoderPiece(data=await self._encoder.read(sha256))
            case m.ListApproved():
                await self._rebinding.check()
                return await self.submissions.approved(message)
            case m.RecordDataset():
                return await self.submissions.record(message)
            case m.OpenVote():
                return await self.voting.open(message)
            case m.CloseVote(vote=vote):
                return await self.voting.close(vote, actor.organizer)
            case _ if isinstance(message, m.TrainingRequest | m.PromoteSession | m.RollBackModel):
                return await self.trainings.answer(message, actor)
            case m.GetTally(key=key, vote=vote, ballots=ballots):
                # Those who are no person get the published part.
                anonymous = not key and self._effects.community is not None
                return await self.voting.tally(
                    vote, "" if anonymous else (await self._confirmed(key)).id, ballots=ballots
                )
            case m.PrepareBallot(key=key):
                return await self.voting.prepare((await self._confirmed(key)).id, message)
            case m.CastBallot(key=key):
                return await self.voting.cast((await self._confirmed(key)).id, message)
            case m.CheckOrganizer():
                return {}
            case m.PlanCleanup() | m.CleanUp():
                return await self.clean_up(message)
            case m.GetProvenance():
                return await self._provenance(message)
            case _:
                raise UsageError(f"an orchestrator does not answer {type(message).__name__}")

    async def deliver(self, entries: Sequence[Mapping[str, Any]], *, set_aside: bool = False) -> None:
        """Applies the withdrawals and submissions of a standby's queue, or those that were ``set_aside``."""
        self.submissions.start_sweeping()
        for entry in entries:
            if entry["do"] == RETRACT:
                await self.submissions.retract(entry["person"], entry["id"])

        def request(entry: Mapping[str, Any]) -> tuple[float, str, str]:
            return entry["unix_s"], entry["person"], entry["edited"]

        for (unix_s, person, edited), batch in groupby(
            sorted((one for one in entries if one["do"] == SUBMIT), key=request), request
        ):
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
        """Returns the author of a delivered submission; ``None`` = it is dropped. A standby has queued a removed person's without knowing
        of the removal, while a store has accepted one that was set aside. Removed and unknown authors count as unconfirmed."""
        directory, emptied = await self.directory.fresh(), (await self.submissions.fresh()).emptied
        if set_aside and person in emptied and (unix_s <= emptied[person] or person in directory.removed):
            return None
        if not person or (person in directory.removed and not set_aside):
            return None
        return replace(directory.people.get(person) or Person(id=person, name="", unconfirmed=True))

    # --- the directory --------------------------------------------------------------------------------------

    async def _anybody(self, key: str) -> Person:
        """Authenticates a request about the person's own data, which she may make before her confirmation."""
        return (await self.directory.fresh()).authenticate(key, community=self._effects.community is not None)

    async def _submit(self, message: m.SubmitExamples | m.SubmitQuestion) -> dict[str, Any]:
        author = await self._confirmed(message.key)
        if isinstance(message, m.SubmitExamples):
            examples, edited = message.examples, message.edited
        else:
            examples, edited = (unanswered(message.question).to_bytes(),), ""
        if message.ids_only:
            return await self.submissions.ids_of(author, examples)
        return await self.submissions.submit(author, examples, edited, message.seen)

    async def _confirmed(self, key: str) -> Person:
        """Authenticates every other request. Raises :class:`~dcnr.errors.Refused` for an unconfirmed person."""
        if (person := await self._anybody(key)).unconfirmed:
            raise not_confirmed()
        return person

    def _profile(self, person: Person) -> dict[str, Any]:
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
        credit = dict.fromkeys(self._effects.nodes, 0) | {
            peer: max(one.credit_flops, 0) for peer, one in records.items()
        }
        work: dict[str, list[int]] = {}
        for peer, person in (await self._owners(credit)).items():
            work.setdefault(person, []).append(credit[PeerId(peer)])
        community = self._effects.community
        infos = tuple(
            m.PersonInfo(
                person=one.id,
                name=one.name if names else "",
                key_sha256=one.key_sha256,
                added_unix_s=one.added_unix_s,
                named=one.named,
                machines=len(work.get(one.id, ())),
                flops=float(sum(work.get(one.id, ()))),
                link=one.link,
                unconfirmed=one.unconfirmed,
                organizer=one.organizer,
                seen=self.directory.state.revision(one.id),
                questions=None
                if community is None
                else questions_privacy(community.charter, one.id, one.opened_questions),
            )
            for one in people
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
        """Returns the id of the person who gets each PNode's credit, if there is one: its owner, or else the one whose invite it has used."""
        if (admissions := self._admissions) is None:
            return dict.fromkeys(peers, OWNER)
        owners = {invite: person.id for person in self.directory.state.people.values() for invite in person.invites}
        owned = {peer: owner for peer in peers if (owner := owner_of(self.directory.state, peer))}
        peers = list(peers) if owners else []
        revoked = self._revoked
        unknown = [peer for peer in peers if peer not in self._invites or self._invites[peer] in revoked]
        members = await concurrently(self._effects, lambda peer: admissions.member(PeerId(peer)), unknown)
        self._invites |= {peer: invite for peer, (_, invite) in zip(unknown, members, strict=True)}
        return {peer: owners[self._invites[peer]] for peer in peers if self._invites[peer] in owners} | owned

    @property
    def _revoked(self) -> frozenset[str]:
        """The invites whose members were excluded, and may have joined with another one since."""
        return frozenset() if self._effects.community is None else self._effects.community.revoked

    # --- provenance -----------------------------------------------------------------------------------------

    async def _provenance(self, message: m.GetProvenance) -> dict[str, Any]:
        releases = self._releases
        await releases.fresh()
        visible = [one for one in releases.entries() if not message.promoted_only or one["promoted"]]
        if not message.release:
            return {"releases": visible[::-1]}
        release = releases.named(message.release)
        entry = next((one for one in visible if release is not None and one["id"] == release.id), None)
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
        with suppress(ValueError):  # Older orchestrators wrote none.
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
        """Returns the names of the confirmed people who agree to be named, the most active first, and the number of the others."""
        people = (self.directory.state.get(id) for id in sorted(counts, key=lambda id: -counts[id]))
        named = [one.name for one in people if one is not None and one.named and not one.unconfirmed]
        return {"named": named, "others": len(counts) - len(named)}
