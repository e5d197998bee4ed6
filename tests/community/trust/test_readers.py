"""The table of who may read what."""

from itertools import product

import pytest

from dcnr.community.trust.readers import (
    COMMUNITY_DATA,
    GUEST,
    PUBLIC_DATA,
    TRUSTED,
    TRUSTED_DATA,
    Audience,
    Privacy,
    Reader,
    may_read,
    strictest,
)

MACHINES = {"trusted": TRUSTED, "ada": Reader(person="ada"), "ben": Reader(person="ben"), "guest": GUEST}


@pytest.mark.parametrize(
    ("privacy", "readers"),
    [
        (TRUSTED_DATA, "trusted"),
        (Privacy(audience=Audience.TRUSTED, person="ada"), "trusted ada"),
        (Privacy(audience=Audience.MEMBERS, person="ada"), "trusted ada ben"),
        (COMMUNITY_DATA, "trusted ada ben"),
        (PUBLIC_DATA, "trusted ada ben guest"),
    ],
)
def test_each_kind_of_data_has_its_readers(privacy, readers):
    assert [name for name, reader in MACHINES.items() if may_read(reader, privacy)] == readers.split()


def test_what_is_derived_from_two_sources_is_read_by_those_who_may_read_both():
    kinds = [Privacy(audience=audience, person=person) for audience, person in product(Audience, ("", "ada", "ben"))]
    for first, second, reader in product(kinds, kinds, MACHINES.values()):
        assert may_read(reader, strictest(first, second)) == (may_read(reader, first) and may_read(reader, second))
