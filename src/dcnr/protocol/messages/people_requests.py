"""The union of the requests that an orchestrator answers from the people's logs."""

from dcnr.protocol.messages import people
from dcnr.protocol.messages.documents import CorrectionRequest, DocumentRequest, ModerationRequest
from dcnr.protocol.messages.erasure import ErasureRequest
from dcnr.protocol.messages.health import CleanupRequest
from dcnr.protocol.messages.machines import MachineRequest
from dcnr.protocol.messages.organizers import OrganizerRequest
from dcnr.protocol.messages.trainings import TrainingRequest

PeopleRequest = (
    people.ChangePerson
    | people.JoinLinkRequest
    | people.ListPeople
    | people.ListPersonalKeys
    | people.AnnounceGateway
    | people.GetProfile
    | people.SetConsent
    | people.OpenQuestions
    | people.SubmitExamples
    | people.WithdrawExamples
    | people.ListSubmissions
    | people.ReviewSubmission
    | people.ListApproved
    | people.RecordDataset
    | people.FreezeCandidate
    | people.OpenVote
    | people.CloseVote
    | TrainingRequest
    | people.GetTally
    | people.PrepareBallot
    | people.CastBallot
    | people.GetProvenance
    | CleanupRequest
    | DocumentRequest
    | ErasureRequest
    | ModerationRequest
    | CorrectionRequest
    | MachineRequest
    | OrganizerRequest
)
