"""The directory of people: their names, the hashes of their keys, their invites and machines, the join links, and the address at which they reach a gateway."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass

from dcnr.community.people.labels import placeholder
from dcnr.community.people.log import Entry, LogState
from dcnr.documents.language.folding import fold_case as folded
from dcnr.errors import NotAdmitted, Refused, UnknownName, UsageError
from dcnr.ids import is_sha256, sha256_of

KEY_PREFIX = "dcnr-person-"
"""The beginning of every personal key, by which a gateway tells it from its own API keys."""
KEY_BYTES = 24
OWNER = "owner"
"""Id and name of the person who runs a network without a community. The owner needs no personal key."""
NAME_CHARACTERS = 60
PEOPLE_MOST = 1000
"""Most people of a network. Every gateway fetches all their key hashes every few seconds, about 100 KB."""
_SUFFIX_DIGITS = 6
"""Digits of a person's id that tell two equal names apart."""
REQUESTED, BEGUN, ERASED = "requested", "begun", "erased"
"""The stages of a person's erasure."""
PROPOSED, OWNED, DECLINED = "proposed", "owned", "declined"
"""The states of a machine's ownership."""
_SHA256_DIGITS = 64
UNKNOWN_KEY = "this personal key is unknown, or its person was removed: ask for a new link"


def key_sha256(key: str) -> str:
    """The hash that is stored in place of a personal key. Keys have 192 random bits, so it needs no salt."""
    return sha256_of(key.encode(errors="replace"))


def no_key(person: str) -> str:
    """Returns the value that stands for the hash of a person who has no valid key. No key has this hash."""
    return person.rjust(_SHA256_DIGITS, "0")


@dataclass(slots=True, kw_only=True)
class Person:
    id: str
    name: str
    key_sha256: str = ""
    added_unix_s: float = 0.0
    named: bool = False
    """Whether the person agrees to be named in the provenance of releases."""
    opened_questions: bool = False
    """Whether the person lets the machines of all members read her questions."""
    invites: tuple[str, ...] = ()
    """Ids of the invites whose machines are proposed to the person, who gets their credit."""
    open_lending: str = ""
    """Id of the person's own invite that waits for her machine; '' = there is none."""
    link: str = ""
    """Id of the join link that the person has used; '' = a producer has added the person."""
    unconfirmed: bool = False
    """Whether the person has joined by a link, and no producer has confirmed that yet."""
    organizer: bool = False
    barred_vote: int = 0
    """Number of the vote that was open when an organizer renewed the key, and in which that key cannot vote; 0 = none."""
    renewed_by: str = ""
    """Id of the organizer who has made the present key, and so knows it; '' = no organizer has."""
    label: str = ""
    """Id of the label that has the name; '' = the log has the name itself, or it is erased."""
    erasure: str = ""
    """The stage of the person's erasure; '' = nobody wants one."""
    corrections_stay: bool = False
    """Whether the approved corrections of a removed person are still served. A removal by version 0.6.0 or older has ended them."""

    @property
    def is_locked_out(self) -> bool:
        """Whether the person needs a new key: a removed organizer knows the last one, or it has ended in a history that a takeover has lost."""
        return self.key_sha256 == no_key(self.id)

    def to_entry(self) -> Entry:
        """Returns the log entry that adds this person."""
        return {
            "do": "join" if self.unconfirmed else "add",
            "person": self.id,
            "name": placeholder(self.id) if self.label else self.name,
            "key_sha256": self.key_sha256,
            "unix_s": self.added_unix_s,
            "link": self.link,
        } | ({"label": self.label} if self.label else {})


@dataclass(slots=True, kw_only=True)
class JoinLink:
    """A secret with which people add themselves. :mod:`~.joining` has the decisions about it."""

    id: str
    secret_sha256: str
    uses: int
    until_unix_s: float
    revoked: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Ownership:
    """The newest decision about whose a machine is. :mod:`~.machines` has the rules."""

    person: str
    state: str


@dataclass(slots=True, kw_only=True)
class Lending:
    """A person's own invite for one machine."""

    person: str
    machine: str = ""
    """Id of the machine that has used the invite."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """A decision about a person, which all confirmed people can see."""

    action: str
    """``add``, ``confirm``, ``unconfirm``, ``renew``, ``remove``, ``appoint`` (as an organizer), ``dismiss`` or ``erase``."""
    person: str
    organizer: str
    """Id of the organizer who has decided; '' = a producer or governor has."""
    unix_s: float


class Directory(LogState):
    """The people who were added and not removed."""

    folder = "directory"

    def __init__(self) -> None:
        super().__init__()
        self.people: dict[str, Person] = {}
        """The people by id, in the order in which they were added."""
        self.removed: dict[str, Person] = {}
        """The removed people by id, so that their submissions can still be withdrawn. Their keys are invalid."""
        self.owner = Person(id=OWNER, name=OWNER)
        self.links: dict[str, JoinLink] = {}
        self.machines: dict[str, Ownership] = {}
        self.lendings: dict[str, Lending] = {}
        """The lendings by the ids of their invites."""
        self.changes: list[Change] = []
        """The changes whose entries say who has decided them, the oldest first."""
        self._change_counts: Counter[str] = Counter()
        """Number of these changes by person id."""
        self._urls = {True: "", False: ""}
        """The newest address of a gateway, by whether it was given as ``--public-url``."""
        self.servers: dict[str, str] = {}
        """The public address of the gateway beside each of several orchestrators, by that one's peer id."""

    @property
    def url(self) -> str:
        """The address for personal links; '' = no gateway has announced one."""
        return self._urls.get(True) or self._urls.get(False, "")

    def get(self, id: str) -> Person | None:
        return self.owner if id == OWNER else self.people.get(id)

    def present_or_removed(self, id: str) -> Person | None:
        return self.people.get(id) or self.removed.get(id)

    def revision(self, id: str) -> int:
        """A number from 1 that grows with each :class:`Change` of a person."""
        return 1 + self._change_counts[id]

    def shares_corrections(self, id: str) -> bool:
        """Whether the approved corrections of this author may be served."""
        if (former := self.removed.get(id)) is not None:
            return former.corrections_stay and former.erasure not in (BEGUN, ERASED)
        return self.get(id) is not None

    def by_name(self, name: str) -> Person | None:
        """Finds a person by name, whatever its letter case and Unicode form."""
        return next((one for one in self.people.values() if folded(one.name) == folded(name.strip())), None)

    def all_named(self, name: str) -> list[Person]:
        """Returns the person with this name, and then the removed ones who had it."""
        wanted, everybody = folded(name.strip()), (*self.people.values(), *self.removed.values())
        return [person for person in everybody if wanted and folded(person.name) == wanted]

    def by_key(self, key: str) -> Person | None:
        digest = key_sha256(key)
        return next((one for one in self.people.values() if one.key_sha256 == digest), None)

    def organizer_names(self) -> list[str]:
        return [person.name for person in self.people.values() if person.organizer]

    def joined_by(self, link: str) -> list[Person]:
        """Returns everybody who has used a join link, including removed people."""
        return [one for one in (*self.people.values(), *self.removed.values()) if one.link == link]

    def find(self, name: str) -> Person:
        """Finds a person by name. Raises :class:`UnknownName`."""
        if (person := self.by_name(name)) is None:
            raise UnknownName(f"there is no person {name!r}: `dcnr people list` shows all")
        return person

    def find_removable(self, name: str) -> list[Person]:
        """Finds the person with this name, or else all removed ones who had it. Raises :class:`UnknownName`."""
        former = self.all_named(name)
        return former if former and self.by_name(name) is None else [self.find(name)]

    def authenticate(self, key: str, *, community: bool) -> Person:
        """Returns the person with this key; '' = the owner. Raises :class:`NotAdmitted`, and :class:`Refused` if there is no owner."""
        if not key and community:
            raise Refused(
                "in a community, this needs a personal key: `dcnr people add NAME` prints one",
                reason_code="not_a_person",
            )
        if not key:
            return self.owner
        if (person := self.by_key(key)) is None:
            raise NotAdmitted(UNKNOWN_KEY)
        return person

    # --- decisions ------------------------------------------------------------------------------------------

    def add(self, name: str, digest: str, unix_s: float) -> Entry | None:
        """Adds a person whose key has the hash ``digest``."""
        name = name.strip()
        if not 0 < len(name) <= NAME_CHARACTERS or not name.isprintable() or folded(name) == OWNER:
            raise UsageError(
                f"expected a name of 1 to {NAME_CHARACTERS} printable characters other than {OWNER!r}, found {name[:80]!r}"
            )
        if (known := self.by_name(name)) is not None:
            if known.key_sha256 == digest:
                return None
            if known.unconfirmed:
                raise UsageError(
                    f"somebody has joined by a link as {known.name!r}: ask whether it is this person, and then run "
                    "`dcnr people confirm` or `dcnr people remove`. `dcnr people renew` replaces that key by a personal link"
                )
            raise UsageError(
                f"there is a person {known.name!r} already: choose another name, or replace a lost key with `dcnr people renew`"
            )
        if len(self.people) >= PEOPLE_MOST:
            raise Refused(f"a network has at most {PEOPLE_MOST:,} people: remove some first")
        self._check_new(digest)
        id = sha256_of(f"{self.position}/{digest}".encode())[:16]
        return {"do": "add", "person": id, "name": name, "key_sha256": digest, "unix_s": unix_s}

    def renew(self, name: str, digest: str, barred_vote: int = 0) -> Entry | None:
        """Replaces a person's key by one that cannot vote in ``barred_vote``."""
        if (person := self.find(name)).key_sha256 == digest:
            return None
        self._check_new(digest)
        return {"do": "renew", "person": person.id, "key_sha256": digest, "barred_vote": barred_vote}

    def _check_new(self, digest: str) -> None:
        if not is_sha256(digest) or any(one.key_sha256 == digest for one in self.people.values()):
            raise UsageError("expected the sha256 of a new key")

    def remove(self, id: str) -> Entry | None:
        return {"do": "remove", "person": id, "corrections_stay": True} if id in self.people else None

    def tie(self, name: str, invite: str) -> Entry | None:
        """Proposes the machines that join with an invite to a person, and credits her with their work."""
        person = self.find(name)
        if any(invite in one.invites for one in self.people.values()):
            return None
        return {"do": "tie", "person": person.id, "invite": invite}

    def consent(self, person: Person, named: bool) -> Entry | None:
        return None if person.named == named else {"do": "consent", "person": person.id, "named": named}

    def open_questions(self, person: Person, opened: bool) -> Entry | None:
        return None if person.opened_questions == opened else {"do": "questions", "person": person.id, "opened": opened}

    def announce(self, url: str, public: bool) -> Entry | None:
        return None if self._urls.get(public) == url else {"do": "gateway", "url": url, "public": public}

    def announce_server(self, server: str, url: str) -> Entry | None:
        """Sets the public address of the gateway beside an orchestrator. Those of the others stay."""
        if self.servers.get(server) == url:
            return None
        return {"do": "gateway", "url": url, "public": True, "server": server}

    def advance_erasure(self, id: str, stage: str) -> Entry | None:
        """Moves a person's erasure to a stage. Only a request can be taken back."""
        person, order = self.present_or_removed(id), ("", REQUESTED, BEGUN, ERASED)
        if person is None or person.erasure == stage:
            return None
        if person.erasure != REQUESTED and order.index(stage) < order.index(person.erasure):
            return None
        return {"do": "erasure", "person": id, "stage": stage}

    # --- names, snapshots and entries -----------------------------------------------------------------------

    def reveal(self, texts: Mapping[str, str]) -> None:
        super().reveal(texts)
        taken = {folded(person.name) for person in self.people.values()}
        for id, name in texts.items():
            if id in self.removed:
                self.removed[id].name = name
            else:  # A stored entry without a label may have given the name away.
                self.people[id].name = f"{name} {id[:_SUFFIX_DIGITS]}" if folded(name) in taken else name
                taken.add(folded(name))

    def rows(self) -> Iterator[Entry]:
        for server, url in self.servers.items():
            yield {"do": "gateway", "url": url, "public": True, "server": server}
        yield from ({"do": "gateway", "url": url, "public": public} for public, url in self._urls.items())
        for id, link in self.links.items():
            rules = {"secret_sha256": link.secret_sha256, "uses": link.uses, "until_unix_s": link.until_unix_s}
            yield {"do": "link", "link": id} | rules
            if link.revoked:
                yield {"do": "revoke", "link": id, "people": []}
        for one in (self.owner, *self.removed.values(), *self.people.values()):
            entries = [] if one is self.owner else [one.to_entry()]
            entries.append({"do": "consent", "named": one.named})
            entries.extend({"do": "tie", "invite": id} for id in one.invites)
            if one.opened_questions:
                entries.append({"do": "questions", "opened": True})
            if one.organizer:
                entries.append({"do": "organizer", "organizer": True})
            if one.barred_vote or one.renewed_by:
                renewal = {"key_sha256": one.key_sha256, "barred_vote": one.barred_vote, "by_organizer": one.renewed_by}
                entries.append({"do": "renew"} | renewal)
            if one.erasure:
                entries.append({"do": "erasure", "stage": one.erasure})
            if one.id in self.removed:
                entries.append({"do": "remove", "corrections_stay": one.corrections_stay})
            yield from (entry | {"person": one.id} for entry in entries)
        for invite, lending in self.lendings.items():
            person = self.present_or_removed(lending.person)
            is_open = person is not None and person.open_lending == invite
            yield {"do": "lending", "invite": invite, "lending": asdict(lending), "open": is_open}
        yield from ({"do": "machine", "machine": id} | asdict(one) for id, one in self.machines.items())
        yield from ({"do": "change", "change": asdict(change)} for change in self.changes)
        yield {"do": "erased_at", "position": self.erased_at}

    def _apply(self, entry: Entry) -> None:
        person = self.get(entry.get("person", ""))
        match entry["do"]:
            case "add" if person:
                person.unconfirmed = False
                self._record("confirm", person.id, entry)
            case "unconfirm" if person:
                person.unconfirmed, person.open_lending = True, ""
                self._record("unconfirm", person.id, entry)
            case "add" | "join":
                self._add(entry)
                self._record("add", entry["person"], entry)
            case "link":
                id, digest = str(entry["link"]), str(entry["secret_sha256"])
                uses, until_unix_s = int(entry["uses"]), float(entry["until_unix_s"])
                self.links[id] = JoinLink(id=id, secret_sha256=digest, uses=uses, until_unix_s=until_unix_s)
            case "revoke":
                self.links[entry["link"]].revoked = True
                for id in filter(self.people.__contains__, entry["people"]):
                    self._remove(id, entry)
            case "renew" if person:
                person.key_sha256, person.barred_vote = str(entry["key_sha256"]), int(entry.get("barred_vote", 0))
                person.renewed_by = str(entry.get("by_organizer", ""))
                person.open_lending = ""  # Whoever had the old key may know it.
                self._record("renew", person.id, entry)
            case "remove":
                self._remove(entry["person"], entry)
            case "organizer" if person:
                person.organizer = bool(entry["organizer"])
                self._record("appoint" if person.organizer else "dismiss", person.id, entry)
            case "erasure" if known := self.present_or_removed(entry["person"]):
                self._advance_erasure(known, entry)
            case "erased_at":  # Only snapshots have this and the next.
                self.erased_at = entry["position"]
            case "change":
                self._note(Change(**entry["change"]))
            case "tie" if person:
                person.invites += (str(entry["invite"]),)
            case "lend" if person:
                person.open_lending = str(entry["invite"])
                self.lendings[person.open_lending] = Lending(person=person.id)
            case "lending":  # Only in a snapshot.
                lending = self.lendings[entry["invite"]] = Lending(**entry["lending"])
                if entry["open"] and (lender := self.present_or_removed(lending.person)):
                    lender.open_lending = entry["invite"]
            case "machine":
                machine = str(entry["machine"])
                self.machines[machine] = Ownership(person=str(entry["person"]), state=str(entry["state"]))
                if person and "invite" in entry:
                    self.lendings[entry["invite"]].machine, person.open_lending = machine, ""
            case "questions" if person:
                person.opened_questions = bool(entry["opened"])
            case "consent" if person:
                person.named = bool(entry["named"])
            case "gateway":
                self._urls[bool(entry["public"])] = str(entry["url"])
                if "server" in entry:
                    self.servers[str(entry["server"])] = str(entry["url"])

    def _remove(self, id: str, entry: Entry) -> None:
        self.removed[id] = self.people.pop(id)
        self.removed[id].corrections_stay = bool(entry.get("corrections_stay"))
        for other in self.people.values():
            if other.renewed_by == id:  # A removed organizer could come back with this key.
                other.key_sha256, other.renewed_by, other.open_lending = no_key(other.id), "", ""
        if self.removed[id].erasure != BEGUN:  # The erasure is recorded already.
            self._record("remove", id, entry)

    def _advance_erasure(self, person: Person, entry: Entry) -> None:
        person.erasure = str(entry["stage"])
        if person.erasure == BEGUN:
            self._record("erase", person.id, entry)
        if person.erasure == ERASED:
            person.name = person.label = ""
            self.unread.pop(person.id, None)
            self.erased_at = self.position

    def _record(self, action: str, person: str, entry: Entry) -> None:
        if "changed_unix_s" in entry:
            organizer, unix_s = str(entry["by_organizer"]), float(entry["changed_unix_s"])
            self._note(Change(action=action, person=person, organizer=organizer, unix_s=unix_s))

    def _note(self, change: Change) -> None:
        self.changes.append(change)
        self._change_counts[change.person] += 1

    def _add(self, entry: Entry) -> None:
        person = Person(
            id=str(entry["person"]),
            name=str(entry["name"]),
            key_sha256=str(entry["key_sha256"]),
            added_unix_s=float(entry["unix_s"]),
            link=str(entry.get("link", "")),
            unconfirmed=entry["do"] == "join",
            label=str(entry.get("label", "")),
        )
        if person.label:
            self.unread[person.id] = person.label
        else:  # Stored entries may give away the names in labels, and those of unconfirmed people.
            for other in self.people.values():
                is_hidden = other.label or (other.unconfirmed and not person.link)
                if is_hidden and folded(other.name) == folded(person.name):
                    other.name += f" {other.id[:_SUFFIX_DIGITS]}"
        self.people[person.id] = person
