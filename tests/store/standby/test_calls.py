"""Which requests a standby passes on to the store."""

from dcnr.membership.community import BALLOT_CALLS, MEMBER_CALLS
from dcnr.protocol import messages as m
from dcnr.store.standby.calls import FORWARDED


def test_a_standby_forwards_all_requests_of_members_and_ballots_except_those_about_itself():
    permitted = {getattr(m, name) for name in MEMBER_CALLS | BALLOT_CALLS if hasattr(m, name)}
    assert set(FORWARDED) == permitted - {m.Register, m.GetStatus}
