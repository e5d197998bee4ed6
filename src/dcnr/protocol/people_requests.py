"""The union of the requests that an orchestrator answers from the people's logs."""

from dcnr.protocol import people
from dcnr.protocol.documents import CorrectionRequest, DocumentRequest, ModerationRequest
from dcnr.protocol.erasure import ErasureRequest
from dcnr.protocol.health import CleanupRequest
from dcnr.protocol.machines import MachineRequest
from dcnr.protocol.organizers import OrganizerRequest
from dcnr.protocol.trainings import TrainingRequest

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
