"""The charter: a community's signed rules and roles, and the protocol by which a new version replaces it.

The first charter founds a community: its sha256 is the community's id. Every later version names the one that it follows, and
needs the signatures that both of them ask for: the threshold of the old keys and the threshold of its own (as the roots of The
Update Framework). So whoever knows the id can check the whole chain, from whomever it comes.

**Forks.** Valid versions that follow the same one compete. The rules:

1. A peer that learns of competing versions keeps the one that it has. It adopts no version that follows it (:attr:`Charters.frozen`).
2. A version that names all competing ones ends the fork. The keys of the last common version decide, so it needs their
   threshold, and its own. Its number is one more than the highest that it names.
3. It replaces the versions that it names and everything that followed them. So it is adopted on every side, also by peers that had
   not heard of the fork, and by those that were some versions ahead: for them, the number of the version decreases.
4. Versions that end the same fork compete, too, as does another version that appears later. The same rules apply.

The versions that a peer has after that are those to which the last one leads back, in the order of their numbers. They do not
depend on what the peer had before, or on the order in which it learnt of them.

A version without the signatures that it needs is refused and changes nothing, so fewer keys than the threshold cannot cause a
fork. The keys of old versions keep this power: whoever has the threshold of them can make versions compete, and end that.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.base.privacy import Audience
from dcnr.errors import ProtocolError, Refused, Unavailable
from dcnr.ids import is_sha256, sha256_of
from dcnr.model.graph import json_bytes

ENVELOPE_BYTES = 64 << 10
"""Size limit of a signed charter: 600 keys and ids fit."""
CHAIN_BYTES = 3 << 20
"""Size limit of all charter versions together, which are sent in one control frame (``control_bytes``): a thousand small charters."""
KEYS_MOST = 32
"""Maximum number of governors' keys. Each signature takes 0.1 ms to check."""
COMPETING_MOST = 8
"""Maximum number of competing charter versions that a peer keeps beside its own. Only a threshold of governors can create any."""
NAME_CHARACTERS = 100
"""Longest name of a community."""
NAME_BYTES = 250
"""Longest name of a new community in UTF-8 bytes: announcements on the local network have no room for more (RFC 6763)."""
INSTRUCTIONS_CHARACTERS = 1000
"""Longest instructions for the model: about 250 tokens of every prompt."""
NUMBER_MOST = 2**53
"""Largest number in a charter, so that JSON parsers that use doubles read it exactly."""
RETIRED_RULES = ("audited_training", "validate_responses")
"""Fields of signed charters for rules that now hold in every community. They are ignored, and the next version drops them."""
APPROVALS = 1
"""Default number of approvals that a submitted example needs."""
STANDBY_HOURS = 72
"""Default time for which a standby serves after its last complete copy of the store."""
LIMITS = {
    "parameters": "the parameters of a model",
    "releases": "releases",
    "sessions": "unfinished sessions",
    "validation": "the validation loss of a promoted checkpoint, in thousandths,",
    "unvetted": "the percentage of a session on PNodes that have not passed enough audits",
}
"""Names of the limits that a charter can set, with the quantity that each one bounds. Limits of later releases are ignored."""
_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")

OpenedEnvelope = tuple[bytes, frozenset[str]]
"""Payload of a signed charter (an envelope), and the keys that have signed exactly these bytes."""
EnvelopeOpener = Callable[[bytes], OpenedEnvelope]
"""Function that verifies and unpacks a signed charter. Raises :class:`ProtocolError` if it is malformed or a signature is wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Charter:
    """One version of a community's rules; the defaults give an unrestricted first version. Keys and ids have 64 hexadecimal characters."""

    version: int = 1
    name: str
    keys: tuple[str, ...]
    """Public keys of the governors."""
    threshold: int = 1
    """Number of governors who must sign the next version."""
    orchestrators: tuple[str, ...]
    """Keys of the orchestrators, which may own sessions."""
    producers: tuple[str, ...] = ()
    """Keys of the people who may create, delete and promote models, datasets and sessions."""
    operators: tuple[str, ...] = ()
    """Keys of the operators, who certify PNodes as trusted."""
    networks: tuple[str, ...] | None = None
    """Ids of the models that the charter allows to run; ``None`` = all that a producer registers."""
    datasets: tuple[str, ...] | None = None
    """Ids of the datasets that may be used; ``None`` = all that a producer adds."""
    open: bool = False
    """Whether machines may join without an invite."""
    limits: Mapping[str, int] = field(default_factory=dict)
    """Quotas of the community, by their names in :data:`LIMITS`."""
    protocol_min: int = 1
    """Part of the signed format, without an effect."""
    expires: int | None = None
    """Expiry time of the charter in Unix seconds. Only orchestrators check it, because volunteers' clocks may be wrong."""
    previous: tuple[str, ...] = ()
    """Id of the preceding charter version, or ids of the competing versions of a fork that this one ends. Empty for the first."""
    test: bool = False
    """Whether this is a test network, where PNodes may give wrong results on purpose."""
    approvals: int = APPROVALS
    """Number of other people who must approve a submitted example."""
    vote: bool = False
    """Whether a release must win a vote to become the current one."""
    questions: Audience = Audience.TRUSTED
    """The machines that may read people's questions while the community is ``open``."""
    trusted_documents: bool = False
    """Whether requests with passages of documents stay on trusted PNodes, and only producers, governors and standbys download documents."""
    instructions: str = ""
    """Instructions for the model, which gateways put into its system message."""
    gateway_keys: bool = False
    """Whether gateways need an API key on loopback too. It is set at the founding, and gateways read it from the first version."""
    standbys: tuple[str, ...] = ()
    """Keys of the standbys, which copy the whole store and serve from their copies. They decide nothing."""
    standby_hours: int = STANDBY_HOURS
    """Time for which a standby serves after its last complete copy of the store."""
    takeover: int = 0
    """Unix time at which this version has made a standby the store (:mod:`dcnr.community.trust.takeover`); 0 = it is another kind of version."""

    def to_bytes(self) -> bytes:
        """Returns the canonical bytes that governors sign."""
        optional = "questions", "test", "approvals", "vote", "gateway_keys", "standbys", "standby_hours", "takeover"
        rules = "trusted_documents", "instructions"
        return json_bytes(field_values(self, optional=(*optional, *rules)))


def id_of(payload: bytes) -> str:
    """Returns the id of a charter version: its sha256. The id of the first version is also the community's."""
    return sha256_of(payload)


def has_later_fields(payload: bytes) -> bool:
    """Whether a well-formed charter has fields of a later release, which this one would drop from the next version."""
    fields = {name: value for name, value in json.loads(payload).items() if name not in RETIRED_RULES}
    return json_bytes(fields) != read_charter(payload).to_bytes()


def read_charter(payload: bytes) -> Charter:
    """Parses a charter, ignoring fields of later releases. Raises :class:`ProtocolError` if it is malformed."""
    with parsing("charter"):
        value = json.loads(payload)
        if not isinstance(value, dict):
            raise ValueError(f"expected an object, found {_abbreviated(value)}")
        charter = Charter(
            version=_number(value, "version", 1),
            name=_name(value),
            keys=_ids(value, "keys"),
            threshold=_number(value, "threshold", 1),
            orchestrators=_ids(value, "orchestrators"),
            producers=_ids(value, "producers"),
            operators=_ids(value, "operators"),
            networks=_optional_ids(value, "networks"),
            datasets=_optional_ids(value, "datasets"),
            open=_flag(value, "open"),
            limits=_limits(value),
            protocol_min=_number(value, "protocol_min", 1),
            expires=None if _field(value, "expires") is None else _number(value, "expires", 0),
            previous=_ids(value, "previous"),
            test=_test(value),
            approvals=_number(value, "approvals", 0) if "approvals" in value else APPROVALS,
            questions=Audience(value.get("questions", Audience.TRUSTED)),
            vote="vote" in value and _flag(value, "vote"),
            trusted_documents="trusted_documents" in value and _flag(value, "trusted_documents"),
            instructions=_instructions(value),
            gateway_keys="gateway_keys" in value and _flag(value, "gateway_keys"),
            standbys=_ids(value, "standbys") if "standbys" in value else (),
            standby_hours=_number(value, "standby_hours", 1) if "standby_hours" in value else STANDBY_HOURS,
            takeover=_number(value, "takeover", 0) if "takeover" in value else 0,
        )
        if both := sorted(set(charter.standbys) & set(charter.orchestrators)):
            raise ValueError(f"{both[0]} cannot be both an orchestrator and a standby")
        if not charter.threshold <= len(charter.keys) <= KEYS_MOST:
            raise ValueError(
                f"{charter.threshold} of {len(charter.keys)} governors must sign: expected at most {KEYS_MOST} governors, and not "
                "more signatures than governors"
            )
        if (charter.version == 1) != (not charter.previous) or len(charter.previous) > COMPETING_MOST + 1:
            raise ValueError(f"version {charter.version} cannot follow {len(charter.previous)} versions")
    return charter


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingSignatures:
    """Signatures that a charter version still needs to be valid: ``count`` more from among ``keys``."""

    count: int
    keys: tuple[str, ...]

    def __str__(self) -> str:
        of = self.keys[0] if len(self.keys) == 1 else f"any of {', '.join(self.keys)}"
        return f"{self.count} more signature{'s' if self.count > 1 else ''} of {of}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Version:
    """A signed charter with its position in the chain of versions."""

    id: str
    charter: Charter
    payload: bytes
    envelope: bytes
    signers: frozenset[str]
    missing: tuple[MissingSignatures, ...]
    """Governors' signatures that this charter version still needs; empty if it is valid."""
    follows: str
    """Id of the version whose governors authorize this one: its predecessor, or the common ancestor of a fork. Empty for the first."""
    ends: frozenset[str]
    """Ids of the competing charter versions that this one replaces: those that it names, and those that these had replaced."""

    @property
    def lacks(self) -> str:
        """Description of the missing signatures, for messages."""
        return " and ".join(map(str, self.missing))

    def __str__(self) -> str:
        return f"version {self.charter.version} ({self.id[:12]})"


class Charters:
    """One peer's verified chain of charter versions, with its forks, for the community whose id is ``community``."""

    def __init__(self, community: str, open: EnvelopeOpener) -> None:
        self.community = community
        self._open = open
        self._known: dict[str, Version] = {}
        """Verified charter versions by id, in storage order: passing them to :meth:`offer` in this order reproduces the same state."""
        self._current = ""
        self._competing: tuple[str, ...] = ()
        """Ids of the charter versions that fork off this peer's chain: each follows an ancestor of the current version."""

    @property
    def current(self) -> Charter:
        """The charter that applies. Raises :class:`Unavailable` as long as there is none."""
        return self.newest.charter

    @property
    def newest(self) -> Version:
        """The signed charter version that is in force at this peer. Raises :class:`Unavailable` as long as there is none."""
        if not self._current:
            raise Unavailable(f"the charter of the community {self.community} is not known yet")
        return self._known[self._current]

    @property
    def versions(self) -> tuple[Version, ...]:
        """All known charter versions, which another peer needs to verify the current one and to learn of a fork."""
        return tuple(self._known.values())

    @property
    def envelopes(self) -> tuple[bytes, ...]:
        """All known charter versions in signed form, as they are stored and sent."""
        return tuple(version.envelope for version in self._known.values())

    @property
    def fork(self) -> tuple[Version, ...]:
        """The competing charter versions that a new one must name to end their fork, this peer's first. Empty = there is no fork."""
        if not self._competing:
            return ()
        # What ends the oldest fork replaces everything that came later.
        common = min(
            (self._known[one].follows for one in self._competing), key=lambda one: self._known[one].charter.version
        )
        own = _successor(common, self._current, self._known)
        assert own is not None
        others = (self._known[one] for one in self._competing)
        return own, *(other for other in others if other.follows == common)

    @property
    def frozen(self) -> str:
        """Error message for a fork of the charter, during which no newer version is adopted; empty if there is no fork."""
        fork = self.fork
        if not fork:
            return ""
        names = " and ".join(f"version {one.charter.version} ({one.id})" for one in fork)
        return (
            f"{names} of the charter of {self.current.name!r} compete: both follow {self._known[fork[0].follows]}. No newer version is "
            "adopted until the governors sign one that names them: `dcnr charter propose` writes it"
        )

    def examine(self, envelope: bytes) -> Version:
        """Parses a signed charter version that follows known ones, even if it still needs signatures.

        Raises :class:`ProtocolError` if it is malformed or does not follow them, and :class:`Refused` if it is another community's.
        """
        return self._examine(envelope, self._known)

    def offer(self, envelopes: Sequence[bytes]) -> bool:
        """Adopts the new versions among ``envelopes``, and returns whether anything has changed. Known versions are skipped.

        Raises :class:`ProtocolError` or :class:`Refused` with the reason if one of them is not a valid version. Then none is adopted.
        """
        if (size := sum(map(len, envelopes))) > CHAIN_BYTES:
            raise ProtocolError(f"the charters of a community may have at most {CHAIN_BYTES:,} bytes, found {size:,}")
        known, current, competing = dict(self._known), self._current, self._competing
        seen = {version.envelope for version in known.values()}
        for envelope in envelopes:
            if envelope in seen:
                continue
            new = self._examine(envelope, known)
            if new.id in known:  # With signatures of other governors.
                continue
            if new.missing:
                raise Refused(f"{new} of the charter needs {new.lacks}")
            known[new.id] = new
            current, competing = _placed(new, known, current, competing)
        competing = tuple(sorted(competing, key=_order(known)))
        if (current, competing) == (self._current, self._competing):
            return False
        self._current, self._competing = current, competing
        lineage = _ancestors([current], known)
        beside = _ancestors(competing, known) - lineage
        self._known = {one: known[one] for part in (lineage, beside) for one in sorted(part, key=_order(known))}
        return True

    def following(self, envelopes: Sequence[bytes]) -> tuple[bytes, ...]:
        """Returns the new versions among those that a governor publishes, for :meth:`offer`. Adopts nothing.

        Also raises :class:`Refused` if the last one would not be the current version. So one that competes with the current one is refused
        before it causes a fork: its governors can still base it on the current one.
        """
        trial = self._trial(envelopes)
        if trial._competing and not self._competing:
            new = trial._known[trial._competing[0]]
            raise Refused(
                f"{new} follows {trial._known[new.follows]}, but the community has {self.newest} already: propose the change again, "
                "based on that"
            )
        if trial.frozen:
            raise Refused(trial.frozen)
        if envelopes and id_of(self._open(envelopes[-1])[0]) != trial.newest.id:
            raise Refused(f"the community has {trial.newest} already: propose the change again, based on that")
        return self._added(trial)

    def after(self, envelopes: Sequence[bytes]) -> Charter:
        """Returns the charter that would apply after :meth:`offer`. Adopts nothing; raises the same errors."""
        return self._trial(envelopes).current

    def unknown(self, envelopes: Sequence[bytes]) -> tuple[bytes, ...]:
        """Returns the signed charter versions that :meth:`offer` would add to the chain. Adopts nothing; raises the same errors."""
        return self._added(self._trial(envelopes))

    def _trial(self, envelopes: Sequence[bytes]) -> Charters:
        """Returns a copy of the chain to which these versions have been offered."""
        trial = Charters(self.community, self._open)
        trial._known, trial._current, trial._competing = self._known, self._current, self._competing
        trial.offer(envelopes)
        return trial

    def _added(self, trial: Charters) -> tuple[bytes, ...]:
        return tuple(version.envelope for version in trial.versions if version.id not in self._known)

    def _examine(self, envelope: bytes, known: Mapping[str, Version]) -> Version:
        if len(envelope) > ENVELOPE_BYTES:
            raise ProtocolError(f"a charter may have at most {ENVELOPE_BYTES:,} bytes, found {len(envelope):,}")
        payload, signers = self._open(envelope)
        charter, own = read_charter(payload), id_of(payload)
        follows, ends = "", frozenset[str]()
        deciding = [charter]
        if charter.previous:
            follows, ends = _place_of(charter, known)
            deciding.insert(0, known[follows].charter)
            real = next((one for one in charter.previous if not known[one].charter.test), None)
            if charter.test and real is not None:
                raise Refused(
                    f"version {charter.version} of the charter declares a test network, but follows {known[real]}, which does not: a "
                    "community cannot become a test network. Found a new one with `dcnr charter new --test`"
                )
        elif own != self.community:
            raise Refused(f"this is the charter of the community {own}, expected {self.community}")
        if outsiders := signers.difference(*(one.keys for one in deciding)):
            raise Refused(
                f"version {charter.version} of the charter is signed by {min(outsiders)}, which is not a key of a governor"
            )
        missing = [
            MissingSignatures(count=lacking, keys=tuple(key for key in one.keys if key not in signers))
            for one in deciding
            if (lacking := one.threshold - len(signers.intersection(one.keys))) > 0
        ]
        return Version(
            payload=payload,
            id=own,
            charter=charter,
            envelope=envelope,
            signers=signers,
            missing=tuple(dict.fromkeys(missing)),
            follows=follows,
            ends=ends,
        )


def _place_of(charter: Charter, known: Mapping[str, Version]) -> tuple[str, frozenset[str]]:
    """Computes :attr:`Version.follows` and :attr:`Version.ends`. Raises :class:`ProtocolError` unless ``charter`` follows known ones."""
    what = f"version {charter.version} of the charter"
    if any(one not in known for one in charter.previous):
        newest = max((version.charter.version for version in known.values()), default=0)
        raise ProtocolError(f"{what} follows a version that is missing: the newest known one is version {newest}")
    named = [known[one] for one in charter.previous]
    if charter.version != (expected := 1 + max(one.charter.version for one in named)):
        raise ProtocolError(f"{what} has a wrong number: expected {expected}")
    if len(named) == 1:
        return named[0].id, frozenset()
    common = {one.follows for one in named}
    if len(common) > 1 or "" in common:
        raise ProtocolError(f"{what} names versions that do not compete, because they do not follow the same one")
    return named[0].follows, frozenset(charter.previous).union(*(one.ends for one in named))


def _placed(
    new: Version, known: Mapping[str, Version], current: str, competing: tuple[str, ...]
) -> tuple[str, tuple[str, ...]]:
    """Applies the fork rules to the charter version ``new``. Returns the ids of the version then in force and of its competitors."""
    if new.follows == current:
        return (current, competing) if competing else (new.id, ())
    own = _successor(new.follows, current, known)
    if own is None or new.id in own.ends or any(new.id in known[one].ends for one in competing):
        return current, competing  # It is on another branch, or was replaced.
    if own.id in new.ends:
        lineage = {version.id for version in _lineage(new.follows, known)}
        return new.id, tuple(one for one in competing if known[one].follows in lineage and one not in new.ends)
    others = (*(one for one in competing if one not in new.ends), new.id)
    return current, others[:COMPETING_MOST]


def _lineage(version: str, known: Mapping[str, Version]) -> Iterator[Version]:
    """Yields a charter version and all that authorized it (:attr:`Version.follows`), back to the first one."""
    while version:
        yield known[version]
        version = known[version].follows


def _successor(version: str, current: str, known: Mapping[str, Version]) -> Version | None:
    """Returns the charter version that directly follows ``version`` in the chain that leads to ``current``, if there is one."""
    return next((later for later in _lineage(current, known) if later.follows == version), None)


def _ancestors(versions: Iterable[str], known: Mapping[str, Version]) -> set[str]:
    """Returns the ids of these charter versions and of all their ancestors."""
    ancestors: set[str] = set()
    waiting = list(versions)
    while waiting:
        one = waiting.pop()
        if one not in ancestors:
            ancestors.add(one)
            waiting.extend(known[one].charter.previous)
    return ancestors


def _order(known: Mapping[str, Version]) -> Callable[[str], tuple[int, str]]:
    """Returns a sort key that puts every charter version after its ancestors, which have lower numbers."""
    return lambda one: (known[one].charter.version, one)


# --- parts of a charter: ValueError says what is wrong ------------------------------------------------------


def _field(value: dict[str, Any], name: str) -> Any:
    if name not in value:
        raise ValueError(f"{name} is missing")
    return value[name]


def _number(value: dict[str, Any], name: str, least: int) -> int:
    number = _field(value, name)
    if type(number) is not int or not least <= number <= NUMBER_MOST:
        raise ValueError(f"{name}: expected an integer from {least}, found {_abbreviated(number)}")
    return number


def _flag(value: dict[str, Any], name: str) -> bool:
    flag = _field(value, name)
    if not isinstance(flag, bool):
        raise ValueError(f"{name}: expected true or false, found {_abbreviated(flag)}")
    return flag


def _test(value: dict[str, Any]) -> bool:
    if value.get("test", True) is not True:
        raise ValueError(f"test: expected true, or no such part, found {_abbreviated(value['test'])}")
    return "test" in value


def _name(value: dict[str, Any]) -> str:
    name = _field(value, "name")
    printable = isinstance(name, str) and name.isprintable() and name == name.strip()
    if not printable or not 0 < len(name) <= NAME_CHARACTERS:
        raise ValueError(f"name: expected 1 to {NAME_CHARACTERS} printable characters, found {_abbreviated(name)}")
    return str(name)


def _instructions(value: dict[str, Any]) -> str:
    text = value.get("instructions", "")
    # Not ``isprintable``: it depends on Python's version of Unicode, and all peers must agree on a charter.
    if not isinstance(text, str) or len(text) > INSTRUCTIONS_CHARACTERS or _CONTROLS.search(text):
        raise ValueError(
            f"instructions: expected at most {INSTRUCTIONS_CHARACTERS:,} characters and no control characters, found {_abbreviated(text)}"
        )
    return text


def _ids(value: dict[str, Any], name: str) -> tuple[str, ...]:
    ids = _field(value, name)
    if not isinstance(ids, list):
        raise ValueError(f"{name}: expected a list, found {_abbreviated(ids)}")
    for item in ids:
        if not is_sha256(item):
            raise ValueError(f"{name}: expected 64 hexadecimal characters, found {_abbreviated(item)}")
    if len(set(ids)) != len(ids):
        raise ValueError(f"{name}: one is there twice")
    return tuple(ids)


def _optional_ids(value: dict[str, Any], name: str) -> tuple[str, ...] | None:
    return None if _field(value, name) is None else _ids(value, name)


def _limits(value: dict[str, Any]) -> dict[str, int]:
    limits = _field(value, "limits")
    if not isinstance(limits, dict):
        raise ValueError(f"limits: expected an object, found {_abbreviated(limits)}")
    for name, limit in limits.items():
        if not name.isidentifier() or type(limit) is not int or not 0 <= limit <= NUMBER_MOST:
            raise ValueError(f"limits: expected names with integers, found {_abbreviated({name: limit})}")
    return limits


def _abbreviated(value: object) -> str:
    """Returns the ``repr`` of a value, cut to 80 characters."""
    text = repr(value)
    return text if len(text) <= 80 else f"{text[:80]}..."
