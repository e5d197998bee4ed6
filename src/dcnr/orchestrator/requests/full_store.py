"""Decides which requests a full store refuses at once. The others read, or take something away, for which its disk has a reserve."""

from __future__ import annotations

from dcnr.errors import StoreFull
from dcnr.protocol import messages as m

_ADDING = (
    m.SubmitExamples
    | m.SubmitQuestion
    | m.AddDocument
    | m.UploadDocument
    | m.AddEncoderPiece
    | m.CreateJoinLink
    | m.JoinByLink
    | m.LendMachine
    | m.ProposeMachine
    | m.RecordDataset
    | m.RequestTraining
    | m.CreateSession
    | m.CreateRelease
    | m.FreezeCandidate
    | m.OpenVote
    | m.PrepareBallot
    | m.CastBallot
    | m.UndoReview
    | m.SetDocumentDate
    | m.KeepAddressing
    | m.RestoreDocument
    | m.SetEncoder
)


def adds_data(request: m.Message) -> bool:
    """Whether a request needs free space. Of two requests that undo each other, one does, or a member could use up the reserve."""
    match request:
        case m.AsOrganizer():
            return adds_data(request.request)
        case m.WithdrawExamples():
            return request.canceled  # It leaves tombstones for texts that were never stored.
        case m.ChangePerson():
            return request.action == "add"
        case m.ReviewSubmission():
            return request.approve
        case m.DecideMachine():
            return request.own
        case m.OpenQuestions():
            return request.opened
        case m.SetConsent():
            return request.named
        case m.RequestErasure():
            return not request.requested
        case m.PromoteSession():
            return bool(request.session)
        case _:
            return isinstance(request, _ADDING)


def store_full() -> StoreFull:
    """The refusal, in words for members and operators."""
    return StoreFull(
        "the server's disk is full, so nothing new can be saved. Withdrawing and removing still work. An organizer frees space "
        "under Organize › Health, or with `dcnr store clean`",
        reason_code="server_full",
    )
