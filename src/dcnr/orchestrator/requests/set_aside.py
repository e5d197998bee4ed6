"""Answers the requests about what a standby or a replaced store has set aside (:mod:`dcnr.runtime.store.standby.set_aside`): applies submissions,
documents, withdrawals and revocations at once, and keeps the other decisions until a governor accepts or discards them."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from itertools import groupby

from dcnr.community.membership.identity import peer_of
from dcnr.community.people import set_aside
from dcnr.community.people.directory import BEGUN, ERASED
from dcnr.community.people.log import Entry, checked_id, checked_time
from dcnr.community.people.set_aside import Offer, SetAside
from dcnr.community.people.votes import Ballot
from dcnr.errors import DCNRError, InvalidData, NoCapacity, ProtocolError, Refused, UnknownName
from dcnr.ids import PeerId
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.operators import Operators, parse_certificate
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.labels import revealed
from dcnr.orchestrator.people.stored_log import StoredLog
from dcnr.orchestrator.requests.clients import Clients
from dcnr.orchestrator.requests.delivery import parse_entry
from dcnr.orchestrator.requests.set_aside_descriptions import describe
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import CopiedCheckpoint, Release
from dcnr.protocol.session.standby import DECISION, DOCUMENT, ERASE, LABEL, REFUSE, RETRACT, SUBMIT

_MALFORMED = (
    InvalidData,
    ProtocolError,
    ValueError,
    TypeError,
    LookupError,
    ArithmeticError,
    AttributeError,
    RecursionError,
)
"""What the fields of a sender's entry can cause."""


class StoredSetAside:
    def __init__(self, effects: Effects, clients: Clients, admissions: Admissions, operators: Operators) -> None:
        self._effects, self._admissions, self._operators = effects, admissions, operators
        self._clients, self._people = clients, clients.people
        self._log = StoredLog(effects, SetAside())

    @property
    def waiting(self) -> int:
        """Number of the decisions that waited at the last read. It needs no store, which a status must not wait for."""
        return len(self._log.state.waiting)

    def begin(self) -> None:
        """Reads the waiting decisions, if the community has ever had a machine that could deliver some."""
        assert self._effects.community is not None
        charters = [version.charter for version in self._effects.community.charters.versions]
        if any(charter.standbys or charter.takeover for charter in charters):
            self._effects.flows.start(self._log.try_fresh())

    async def answer(self, request: int, message: m.DeliverSetAside | m.ListSetAside | m.AcceptSetAside) -> m.Message:
        if isinstance(message, m.DeliverSetAside):
            return await self._deliver(request, message)
        if isinstance(message, m.AcceptSetAside):
            return await self._listed(await self._settle(request, message))
        return await self._listed()

    # --- delivery -------------------------------------------------------------------------------------------

    async def _deliver(self, request: int, message: m.DeliverSetAside) -> m.QueueDelivered:
        """Applies the entries in their order, each at most once. An invalid one is reported and dropped, or it would block the others."""
        entries = []
        for data in message.entries:
            try:
                entry = json.loads(data)
                json_bytes(entry)  # What no log can hold is refused here.
                entries.append(parse_entry(data) if entry["do"] in (SUBMIT, RETRACT) else entry)
            except _MALFORMED as error:
                self._refused(error)
        for kind, run in groupby(entries, lambda entry: entry["do"]):
            if kind in (SUBMIT, RETRACT):
                await self._people.deliver(list(run), set_aside=True)
            elif kind == DECISION:
                await self._offer(request, list(run), peer_of(bytes.fromhex(message.by)) if message.by else "")
            else:
                for entry in run:
                    await self._apply(entry)
        return m.QueueDelivered()

    def _refused(self, error: Exception) -> None:
        self._effects.emit("queued_entry_refused", None, {"reason": f"malformed entry that was set aside: {error!r}"})

    async def _apply(self, entry: Entry) -> None:
        try:
            if entry["do"] == REFUSE:
                key_sha256 = str(entry["key_sha256"])
                await self._log.commit(lambda state: state.refuse(key_sha256))
                await self._people.directory.commit(lambda directory: set_aside.lock_out(directory, key_sha256))
            elif entry["do"] == ERASE:
                await self._people.submissions.retract(None, checked_id(entry["id"]))
            elif entry["do"] == DOCUMENT:
                await self._people.deliver_document(entry)
            elif entry["do"] == LABEL:
                await self._people.erasure.deliver_label(entry["id"], entry["text"].encode())
        except _MALFORMED as error:
            self._refused(error)

    async def _offer(self, request: int, entries: list[Entry], sender: str) -> None:
        decisions = []
        for entry in entries:
            try:
                describe(entry["decision"], {}, self._people.submissions.log.state, {})
                decisions.append(entry["decision"])
            except _MALFORMED as error:
                self._refused(error)
        state = await self._log.fresh()
        if state.offer(decisions, sender) and len(state.waiting) >= self._effects.limits.standby_queue:
            raise NoCapacity(f"{self.waiting:,} decisions wait for a governor already: run `dcnr store accept`")
        await self._log.commit(lambda state: state.offer(decisions, sender))
        assert self._effects.community is not None
        charter = self._effects.community.charter
        keys = *charter.keys, *charter.orchestrators, *charter.producers, *charter.operators, *charter.standbys
        named = {peer_of(bytes.fromhex(key)) for key in keys}
        at_once = [state.number_of(decision) for decision in decisions if set_aside.needs_no_governor(decision, named)]
        await self._settle(request, m.AcceptSetAside(numbers=tuple(at_once)))

    # --- governors ------------------------------------------------------------------------------------------

    async def _listed(self, obstacles: Mapping[int, str] | None = None) -> m.SetAsideList:
        """Lists the waiting decisions, or only those with ``obstacles``."""
        offers = list((await self._log.fresh()).waiting.values())
        directory, submissions = await self._people.directory.fresh(), await self._people.submissions.fresh()
        await self._clients.releases.fresh()
        people = {id: person.name for id, person in (directory.people | directory.removed).items()}
        releases = {id: release.name for id, release in self._clients.releases.described.items()}
        decisions = []
        for offer in offers:
            decision, description = await revealed(self._effects, offer.decision), b""
            if decision["log"] == "directory" and "name" in decision:
                id = str(decision.get("person"))
                people.setdefault(id, set_aside.free_name(directory, id, str(decision["name"])))
            if decision["log"] == "releases" and decision["do"] == "add":
                release = Release.from_bytes(description := decision["description"].encode())
                releases[release.id] = release.name
            if obstacles is None or offer.number in obstacles:
                decisions.append(
                    m.SetAsideDecision(
                        number=offer.number,
                        description=describe(decision, people, submissions, releases),
                        sender=PeerId(offer.sender),
                        release=description,
                        obstacle=(obstacles or {}).get(offer.number, ""),
                    )
                )
        return m.SetAsideList(decisions=tuple(decisions))

    async def _settle(self, request: int, message: m.AcceptSetAside) -> dict[int, str]:
        """Applies or discards decisions in the order of their numbers. Returns the obstacles of those that cannot be applied."""
        waiting, obstacles = (await self._log.fresh()).waiting, {}
        offers = [waiting[number] for number in sorted(set(message.numbers)) if number in waiting]
        for offer in () if message.discard else offers:
            try:
                await self._accept(request, offer)
            except DCNRError as error:
                obstacles[offer.number] = str(error)
            except _MALFORMED as error:
                obstacles[offer.number] = f"it is malformed: {error!r}"
        settled = [offer.number for offer in offers if offer.number not in obstacles]
        await self._log.commit(lambda state: state.settle(settled, accepted=not message.discard))
        return obstacles

    async def _accept(self, request: int, offer: Offer) -> None:
        decision, people = await revealed(self._effects, offer.decision), self._people
        directory, refused = await people.directory.fresh(), self._log.state.refused
        match decision["log"]:
            case "directory" if decision["do"] == "erasure":
                # This store may have other datasets and documents, so an organizer must confirm the erasure again.
                stage = BEGUN if decision["stage"] == ERASED else decision["stage"]
                await people.directory.commit(lambda state: state.advance_erasure(decision["person"], stage))
            case "directory" if decision["do"] == "organizer":
                if person := directory.people.get(decision["person"]):
                    await people.answer(m.SetOrganizer(name=person.name, organizer=bool(decision["organizer"])))
                elif decision["person"] not in directory.removed:
                    raise UnknownName("its person is unknown: accept that person first")
            case "directory":
                await people.directory.commit(lambda state: set_aside.decide_in_directory(state, decision, refused))
            case "submissions" if decision["do"] == "encoder":
                await people.answer(m.SetEncoder(encoder=str(decision["id"]), by=str(decision["by"])))
            case "submissions":
                await people.submissions.fresh()
                await people.submissions.log.commit(
                    lambda state: set_aside.decide_in_submissions(state, directory, decision)
                )
            case "votes":
                await self._accept_in_votes(decision)
            case "releases":
                await self._accept_in_releases(request, decision)
            case "excluded":
                await self._admissions.append({name: decision[name] for name in ("peer", "invite", "undo")})
            case "certificates":
                await self._operators.certify(m.Certify(certificate=parse_certificate(decision)))
            case "members" | "invites":
                key, data = f"community/{decision['log']}/{decision['name']}", decision["text"].encode()
                if await self._effects.write(key, data) not in (None, data):
                    raise Refused("the invite was used by another machine, or the machine has joined again")

    async def _accept_in_votes(self, decision: Entry) -> None:
        log, releases = self._people.voting.votes, self._clients.releases
        vote = (await log.fresh()).about(decision["candidate"])
        if decision["do"] == "open":
            if vote is None:
                await releases.fresh()
                candidate, current = releases.find(decision["candidate"]), releases.find(decision["current"])
                await releases.unchecked.check_release(candidate)
                rules = list(map(str, decision["electorate"])), int(decision["quota"]), checked_time(decision["unix_s"])
                await log.commit(lambda votes: votes.open(candidate, current, *rules))
        elif vote is None:
            raise UnknownName("its vote is unknown: accept that first")
        elif decision["do"] == "ballot":
            ballot = Ballot(**{name: str(value) for name, value in decision["ballot"].items()})
            if "by" in await log.act(lambda votes: votes.cast(vote.number, ballot)):
                raise Refused("its vote has ended, or it has been counted with another pick")
        else:
            await log.act(lambda votes: votes.close(vote.number))

    async def _accept_in_releases(self, request: int, decision: Entry) -> None:
        releases, requests = self._clients.releases, self._clients.release_requests
        await releases.fresh()
        match decision["do"]:
            case "promote":
                await requests.answer(request, m.PromoteSession(session="", step=0, release=decision["release"]))
            case "rollback":
                rollback = m.RollBackModel(model=decision["model"], release=decision["release"], across_models=True)
                await requests.answer(request, rollback)
            case "delete" if decision["release"] in releases.state.known:
                await requests.answer(request, m.DeleteRelease(release=decision["release"]))
            case "add":
                release = Release.from_bytes(decision["description"].encode())
                if release.id not in releases.state.known:
                    await requests.restore(release, partial(self._record_audits, release, decision.get("audited")))

    async def _record_audits(self, release: Release, audited: Entry | None) -> None:
        if audited is not None:
            steps = [m.UncheckedSteps(**part) for part in audited["unchecked"]]
            await self._clients.releases.unchecked.record(release.id, CopiedCheckpoint(**audited["checkpoint"]), steps)
