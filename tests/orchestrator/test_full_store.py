"""Which requests may use the reserve of a full disk."""

from typing import get_args

from dcnr.orchestrator.requests.full_store import _ADDING, adds_data
from dcnr.protocol import messages as m

READING = "List", "Get", "Read", "Search", "Plan"
REMOVING = {m.RevokeJoinLink, m.CloseVote, m.CancelTraining, m.CleanUp, m.ErasePerson, m.RetireDocument}
OF_PRODUCERS = {m.AnnounceGateway, m.ReportTraining, m.ModerateSubmission, m.SetOrganizer}
BY_CONTENT = {
    m.ChangePerson,
    m.WithdrawExamples,
    m.ReviewSubmission,
    m.SetConsent,
    m.OpenQuestions,
    m.DecideMachine,
    m.RequestErasure,
    m.AsOrganizer,
}


def test_every_request_about_people_is_classified():
    passing = {kind for kind in get_args(m.PeopleRequest) if not issubclass(kind, _ADDING)}
    assert {kind for kind in passing if not kind.__name__.startswith(READING)} == REMOVING | OF_PRODUCERS | BY_CONTENT


def test_a_member_can_take_away_but_not_toggle():
    assert [adds_data(m.SetConsent(key="k", named=named)) for named in (False, True)] == [False, True]
    withdrawals = (m.WithdrawExamples(key="k", submissions=(), canceled=canceled) for canceled in (False, True))
    assert list(map(adds_data, withdrawals)) == [False, True]
    assert [adds_data(m.RequestErasure(key="k", requested=asked)) for asked in (True, False)] == [False, True]
