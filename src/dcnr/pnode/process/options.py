"""The options of a PNode process, and the files in its home through which other commands talk to it.

A field that :func:`flag` declares is also an option of ``dcnr pnode``, ``join`` and ``up``, with its variable and its key in config files.
``dcnr join`` remembers it in the home. ``dcnr --help`` loads this module, so it imports nothing large.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.limits import LIMITS
from dcnr.base.sizes import parse_rate, parse_size
from dcnr.community.membership.invite import Invite
from dcnr.errors import UsageError
from dcnr.runtime.home.addresses import parse_hosts, parse_listen, parse_proxy

if TYPE_CHECKING:
    from dcnr.gateway.metrics_endpoint import MetricsEndpoint
    from dcnr.pnode.process.volunteer import DashboardOptions


REACHABILITY = "reachability.json"
"""Name of the file in a PNode's home that says how other PNodes reach it."""


def flag[T](
    value: T,
    help: str,
    parse: Callable[[str, str], T] | None = None,
    *,
    name: str = "",
    of: str = "pnode join up",
    **shown: Any,
) -> T:
    """Declares a field with the default ``value`` that is a flag of the commands ``of``, under the field's name or ``name``. ``parse`` gets
    the flag's text, and its spelling for errors. ``shown``: further arguments of ``typer.Option``, and the flag's ``default``."""
    about = {"name": name, "commands": of.split(), "parse": parse, "flag": {"help": help, **shown}}
    declared: T = field(default=value, metadata=about)
    return declared


def _nonzero(advice: str, text: str, option: str) -> int:
    if not (count := parse_size(text, option)):
        raise UsageError(f"{option} {text}: {advice}")
    return count


def _device(text: str, option: str) -> str:
    from dcnr.runtime.local.devices import check_device

    return check_device(text or "auto")


@dataclass(frozen=True, slots=True, kw_only=True)
class PNodeOptions:
    """The keywords of ``run_pnode`` are the fields of :class:`dcnr.pnode.process.options.PNodeOptions`."""

    bootstrap: tuple[str, ...]
    """Addresses of the orchestrators at which the PNode registers; not used with ``invite``."""
    home: Path
    memory_bytes: int | None = flag(
        None,
        "Memory for the model, such as 2GiB. Default: half of what is available.",
        partial(_nonzero, "a PNode without memory cannot host anything"),
        name="memory",
        metavar="SIZE",
    )
    """Memory that the PNode offers; ``None`` = about half of what is available, or its share in a local network."""
    threads: int = flag(1, "Threads that compute.", min=1, max=LIMITS.threads)
    gpu: bool = flag(
        False,
        "Also serve models on the GPU, through an installed llama.cpp. Its tokens are not reproducible, and only trusted PNodes use it.",
    )
    device: str = flag(
        "auto",
        "The GPU for --gpu and for sessions with --exact mixed: auto, cpu (none), cuda:N, mps, or vulkan:N, which only serves. Default: auto.",
        _device,
        metavar="DEVICE",
    )
    gpu_memory_bytes: int = flag(
        0,
        "GPU memory for serving and training together, such as 4GiB. Default: up to 80 % of it, as far as that is free.",
        lambda text, option: _nonzero("to use no GPU, give --device cpu", text, option) if text else 0,
        name="gpu_memory",
        metavar="SIZE",
    )
    portable: bool = flag(
        False,
        "Also compute pipelines with the portable kernels, which give the same bits on x86 CPUs with AVX2 and can be slower. "
        "Data-parallel sessions need no option.",
    )
    cache_limit_bytes: int = flag(
        LIMITS.weight_cache_bytes,
        "Disk space of a PNode for the weights of models that it keeps between sessions, such as 10GiB. Default: 32GiB.",
        parse_size,
        name="cache_limit",
        metavar="SIZE",
    )
    """Size limit of the weight cache. Weights in use are kept beyond it, so 0 keeps only them."""
    up_bytes_per_s: float = flag(
        math.inf,
        "Maximum bytes per second to send, such as 500K. Default: unlimited.",
        parse_rate,
        name="up",
        of="join",
        metavar="SIZE",
    )
    down_bytes_per_s: float = flag(
        math.inf,
        "Maximum bytes per second to receive. Default: unlimited.",
        parse_rate,
        name="down",
        of="join",
        metavar="SIZE",
    )
    upload_bytes_per_s: float = flag(
        math.inf,
        "Bytes per second for sending states, weights and summed gradients, such as 2M. Default: unlimited.",
        partial(_nonzero, "a PNode must be able to upload its states"),
        name="upload_limit",
        of="pnode",
        metavar="SIZE",
    )
    listen: str | None = flag(
        None,
        "Address that other PNodes connect to, as HOST:PORT, or as HOST:FIRST-LAST for the first free port of a range. Default: "
        "127.0.0.1:50051-51050.",
        parse_listen,
        of="pnode join",
        metavar="ADDR",
    )
    """Address of the PNode's server; ``None`` = 127.0.0.1 (in a community, every interface) and the first free port from 50051."""
    last_port: int = 0
    """Highest port to try if the port of ``listen`` is in use."""
    relay: bool = flag(
        False,
        "Let PNodes that cannot be reached directly use this machine as a relay. It must be reachable itself; up to 100 Mbit/s in each "
        "direction for each of them.",
        of="pnode join",
    )
    http_proxy: str = flag(
        "",
        "Proxy for all connections that this PNode opens, as http://HOST:PORT.",
        lambda text, option: parse_proxy(text),
        of="pnode join",
        metavar="URL",
        default="",
    )
    name: str = flag(
        "", "Name shown to others. Default: the host name; in a community, two words derived from its id.", default=""
    )
    low_priority: bool = flag(False, "Only use the time in which the machine has nothing else to compute.")
    lead: str = flag(
        "",
        "Lead a group of machines that together hold a model too large for one: they join at this HOST:PORT of the local network.",
        lambda text, option: text and parse_listen(text, option),
        of="pnode join",
        metavar="ADDR",
    )
    data_from: Sequence[str] = flag(
        (),
        "Web servers from which this PNode may read tables itself. All other data come from the orchestrator.",
        lambda text, option: parse_hosts(text),
        of="pnode",
        metavar="HOST,...",
        default="",
    )
    store: str | None = flag(
        None,
        "The folder of the network's store, if it is on this machine. States are then copied there directly, instead of through an "
        "orchestrator.",
        of="pnode",
        metavar="FOLDER",
    )
    insecure: bool = False
    invite: Invite | None = None
    """Invite of the community that the PNode belongs to, or joins."""
    tell: Callable[[str], None] | None = None
    """Callback that gets a status line for the volunteer whenever the PNode's activity changes."""
    misbehave: Sequence[str] = ()
    """Faults to inject (:data:`dcnr.pnode.audit.misbehaving.KINDS`). The process exits unless the charter declares a test network."""
    yields: bool = False
    """Whether the PNode throttles itself while other programs need the processor, and rests if that lasts."""
    serving_threads: int = flag(
        0, "Most threads for inference; 0 = one for each core.", of="pnode", min=0, max=LIMITS.threads
    )
    tell_group: Callable[[str], None] = logging.getLogger("dcnr.pnode.process.main").info
    """Callback that gets status lines about the group of machines that this PNode leads: how to join it, and how large it is."""
    joined: Callable[[], None] = lambda: None
    """Callback for the moment after the first attempt to join a community."""
    page: DashboardOptions | None = None
    """Settings of the web page on which the volunteer watches and controls this PNode. It needs a community and ``tell``."""
    restart_with: Sequence[str] = ()
    """Arguments of ``dcnr`` with which the process restarts if its compute thread hangs; empty = its own command line."""
    metrics: MetricsEndpoint | None = None
    """Where the PNode serves Prometheus metrics; ``None`` = it does not."""
