"""The session records of released versions mean what they meant."""

import pytest

from dcnr.protocol.session.record import Record
from tests.released import CATALOGUE, FOLDER, records

pytestmark = pytest.mark.portable


@pytest.mark.parametrize("store", sorted(file.stem for file in FOLDER.glob("store-*.json")))
def test_a_record_is_written_as_it_was_read(store: str) -> None:
    """PNodes get it with their tickets, and its hash is the session's name."""
    for session, data in records(store).items():
        record = Record.from_bytes(data)
        assert (record.id, record.to_bytes()) == (session, data)


def test_a_record_of_the_first_release_asks_for_the_arithmetic_that_it_asked_for() -> None:
    """The value of a field that a stored recipe lacks is the old arithmetic."""
    for data in records("store-format-1").values():
        record = Record.from_bytes(data)
        assert (record.catalogue, record.node_types, record.recipe.needs()) == (CATALOGUE, (), ())
