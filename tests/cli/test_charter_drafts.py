"""Founding, amending and signing a charter without the command line."""

import json

import pytest

from dcnr.cli.charter_drafts import amended, countersigned, read_files, signed_draft
from dcnr.community.trust.amendments import Amendment, founding_charter
from dcnr.community.trust.charter import RETIRED_RULES, Charter
from dcnr.errors import ProtocolError, Refused, Unavailable, UsageError
from dcnr.model.graph import json_bytes
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.charter_files import read_draft, seal, to_file

ANA, BEN, CAT = (PrivateKey(bytes([number]) * 32) for number in range(3))
ORCHESTRATOR, MODEL = "0" * 64, "1" * 64
OPEN = Amendment(values={"open": True})


def founded(*others, threshold=None, **values):
    wanted = Charter(name="club", keys=tuple(one.key.hex() for one in others), orchestrators=(ORCHESTRATOR,), **values)
    return signed_draft(founding_charter(wanted, ANA.key.hex(), threshold), (), ANA)


def test_the_founder_has_each_role_once_and_a_majority_must_sign():
    draft = founded(BEN, ANA, CAT)
    charter = draft.proposal.charter
    assert charter.keys == tuple(one.key.hex() for one in (ANA, BEN, CAT))
    assert charter.producers == charter.operators == (ANA.key.hex(),)
    assert (charter.threshold, charter.gateway_keys) == (2, True)
    assert countersigned(draft, CAT).proposal is None


def test_an_amendment_is_the_next_version():
    first = founded(limits={"sessions": 1, "releases": 2})
    amendment = Amendment(
        added={"networks": [MODEL]}, removed={"operators": [ANA.key.hex()]}, limits={"sessions": None, "unvetted": 0}
    )
    charter = amended(first, amendment, ANA).charters.current
    assert (charter.version, charter.previous) == (2, (first.newest.id,))
    assert (charter.networks, charter.datasets, charter.operators) == ((MODEL,), None, ())
    assert charter.limits == {"releases": 2, "unvetted": 0}


def test_anybody_can_propose_but_only_governors_sign():
    draft = amended(founded(), OPEN, BEN)
    assert not draft.proposal.signers
    with pytest.raises(Refused, match="you cannot sign it"):
        countersigned(draft, BEN)
    assert countersigned(draft, ANA).charters.current.open


def test_amending_a_proposal_replaces_it():
    charter = amended(amended(founded(), OPEN, BEN), Amendment(values={"name": "guild"}), ANA).charters.current
    assert (charter.version, charter.open, charter.name) == (2, True, "guild")


def test_an_empty_amendment_only_serves_to_end_a_fork():
    first = founded()
    assert amended(first, Amendment(), ANA) is None
    sides = [amended(first, Amendment(values={"name": name}), ANA) for name in "ab"]
    ended = amended(read_draft(*(side.envelopes for side in sides)), Amendment(), ANA).charters
    assert not ended.fork
    assert set(ended.current.previous) == {side.newest.id for side in sides}


@pytest.mark.parametrize(
    ("amendment", "reason"),
    [
        (Amendment(added={"orchestrators": [ORCHESTRATOR]}), "names it already"),
        (Amendment(removed={"networks": [MODEL]}), "does not name it"),
        (Amendment(removed={"orchestrators": [ORCHESTRATOR]}), "needs an orchestrator"),
        (Amendment(values={"threshold": 2}), "there would be 1"),
        (Amendment(added={"producers": ["ben"]}), "producers"),
    ],
)
def test_a_wrong_amendment_is_refused(amendment, reason):
    with pytest.raises(UsageError, match=reason):
        amended(founded(), amendment, ANA)


def test_fields_of_a_later_release_are_not_dropped():
    payload = json_bytes(json.loads(founded().newest.charter.to_bytes()) | {"motto": "row"})
    with pytest.raises(Unavailable, match="later release"):
        amended(read_draft([seal(payload, ANA)]), OPEN, ANA)


@pytest.mark.parametrize("rule", RETIRED_RULES)
def test_a_charter_with_a_retired_rule_verifies_and_can_be_amended(rule):
    payload = json_bytes(json.loads(founded().newest.charter.to_bytes()) | {rule: True})
    newest = amended(read_draft([seal(payload, ANA)]), OPEN, ANA).newest
    assert (newest.charter.open, newest.missing, rule.encode() in newest.payload) == (True, (), False)


def test_copies_are_combined_and_a_wrong_file_is_named(tmp_path):
    draft, files = founded(BEN, CAT, threshold=3), [tmp_path / "ben", tmp_path / "cat"]
    for file, signer in zip(files, (BEN, CAT), strict=True):
        file.write_bytes(to_file(countersigned(draft, signer).envelopes))
    assert read_files(files[:1]).proposal is not None
    assert read_files(files).proposal is None
    files[1].write_text("{}")
    with pytest.raises(ProtocolError, match="cat: this is not a charter file"):
        read_files(files)
