"""All messages between peers in one namespace, as plain dataclasses. ``proto/dcnr/v1`` defines the same in protobuf.

The codec maps each class to the proto message of the same name, field by field, so names never change. Fields are only ever added;
sequences are tuples; bytes that grow with a model (definitions, records) are JSON. In names, "network" means a model.

Fencing: a *command* of an orchestrator carries ``(session, epoch)``, and a host refuses an epoch lower than the highest it has accepted. A
*frame* between VNodes carries the instances of both ends. A read-only placement (``serve-<nonce>``) and an audit (``audit-<nonce>``) have
no log: their epoch is 0, and the nonce in the name is the fence. Instances are 0 in the former, and the audited ones in the latter.
"""

# ruff: noqa: F403
from dcnr.protocol.auditing import *
from dcnr.protocol.base import *
from dcnr.protocol.community import *
from dcnr.protocol.data_parallel import *
from dcnr.protocol.datasets import *
from dcnr.protocol.documents import *
from dcnr.protocol.domains import *
from dcnr.protocol.erasure import *
from dcnr.protocol.forward_passes import *
from dcnr.protocol.frames import *
from dcnr.protocol.gossip import *
from dcnr.protocol.governor_key import *
from dcnr.protocol.health import *
from dcnr.protocol.heartbeats import *
from dcnr.protocol.hosting import *
from dcnr.protocol.inference import *
from dcnr.protocol.machines import *
from dcnr.protocol.models import *
from dcnr.protocol.organizers import *
from dcnr.protocol.passing import *
from dcnr.protocol.people import *
from dcnr.protocol.people_requests import PeopleRequest as PeopleRequest
from dcnr.protocol.pipeline import *
from dcnr.protocol.references import *
from dcnr.protocol.registration import *
from dcnr.protocol.releases import *
from dcnr.protocol.sessions import *
from dcnr.protocol.shards import *
from dcnr.protocol.snapshots import *
from dcnr.protocol.standby import *
from dcnr.protocol.status import *
from dcnr.protocol.trainings import *
