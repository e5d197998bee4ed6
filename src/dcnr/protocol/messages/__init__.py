"""All messages between peers in one namespace, as plain dataclasses. ``tools/generate_stubs.py`` derives their protobuf form.

The codec maps each class to the proto message of the same name, field by field, so names never change. Fields are only ever added;
sequences are tuples; bytes that grow with a model (definitions, records) are JSON. In names, "network" means a model.

Fencing: a *command* of an orchestrator carries ``(session, epoch)``, and a host refuses an epoch lower than the highest it has accepted. A
*frame* between VNodes carries the instances of both ends. A read-only placement (``serve-<nonce>``) and an audit (``audit-<nonce>``) have
no log: their epoch is 0, and the nonce in the name is the fence. Instances are 0 in the former, and the audited ones in the latter.
"""

# ruff: noqa: F403
from dcnr.protocol.messages.auditing import *
from dcnr.protocol.messages.base import *
from dcnr.protocol.messages.community import *
from dcnr.protocol.messages.data_parallel import *
from dcnr.protocol.messages.datasets import *
from dcnr.protocol.messages.documents import *
from dcnr.protocol.messages.domains import *
from dcnr.protocol.messages.erasure import *
from dcnr.protocol.messages.forward_passes import *
from dcnr.protocol.messages.frames import *
from dcnr.protocol.messages.gossip import *
from dcnr.protocol.messages.governor_key import *
from dcnr.protocol.messages.health import *
from dcnr.protocol.messages.heartbeats import *
from dcnr.protocol.messages.hosting import *
from dcnr.protocol.messages.inference import *
from dcnr.protocol.messages.machines import *
from dcnr.protocol.messages.models import *
from dcnr.protocol.messages.organizers import *
from dcnr.protocol.messages.passing import *
from dcnr.protocol.messages.people import *
from dcnr.protocol.messages.people_requests import PeopleRequest as PeopleRequest
from dcnr.protocol.messages.pipeline import *
from dcnr.protocol.messages.references import *
from dcnr.protocol.messages.registration import *
from dcnr.protocol.messages.releases import *
from dcnr.protocol.messages.sessions import *
from dcnr.protocol.messages.shards import *
from dcnr.protocol.messages.snapshots import *
from dcnr.protocol.messages.standby import *
from dcnr.protocol.messages.status import *
from dcnr.protocol.messages.trainings import *
