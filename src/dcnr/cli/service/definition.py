"""What a service runs. The definition is a file that only its user can read, so units and process lists contain no secret."""

from __future__ import annotations

import hashlib
import json
import os
import sys
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from dcnr.base.platform import files
from dcnr.base.platform.durable import read_file, replacing
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE, find_installation
from dcnr.errors import ComputeError, UsageError
from dcnr.gateway.https.domain import Domain, domain_of
from dcnr.runtime.process.state import state_folder

HOMES = {"join": "joined"} | {name: name for name in ("pnode", "orchestrator", "gateway", "standby", "up")}
"""The commands that can be services, each with the name of its default home in the state folder."""
THIS_VERSION = (sys.executable, "-P", "-m", "dcnr.cli.main")
"""Command line that starts the version of DCNR that runs now, also after an upgrade."""
RESTART_S = 30
"""Time before a failed service starts again. A PNode computes for seconds at each start, and the failure may last for days."""
STOP_S = 45
"""Time between a stop request and a kill. A PNode may take 20 s to hand over its work, at the lowest priority."""
_FILE = "service.json"
_STORES = ("store", "mirror")
"""Options whose value is a URL or a folder to which the process writes."""
_VARIABLES = (
    *(
        "AWS_",
        "CUDA_",
        "DCNR_KERNELS",
        "DCNR_LLAMA_CPP",
        "DCNR_OFFER_PORTABLE",
        "GGML_",
        "VK_",
        "HF_",
        "GRPC_",
        "XDG_STATE_HOME",
    ),
    *("SSL_CERT_", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE"),
    *("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "NO_GRPC_PROXY"),
)
"""Prefixes, in any case, of the environment variables that a service inherits from the shell that installs it."""
_PATH_VARIABLES = ("_FILE", "_DIR", "_PATH", "_BUNDLE", FOLDER_VARIABLE)
"""Suffixes of the inherited environment variables that name files or folders. ``SSL_CERT_DIR`` may name several."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Service:
    """A ``dcnr`` command that runs in the background."""

    command: str
    home: str
    arguments: tuple[str, ...]
    """Arguments of the command other than ``--home``. All paths are absolute."""
    environment: dict[str, str]
    readable: tuple[str, ...]
    """Files outside the home that the arguments name."""
    writable: tuple[str, ...]
    """Folders outside the home to which the process writes."""
    manager: str
    """What starts the service: a key of :data:`dcnr.cli.service.lifecycle.MANAGERS`."""
    program: tuple[str, ...]
    """Command line that starts ``dcnr``."""
    proven: bool = False
    """Whether the service has started successfully once."""
    low_priority: bool = True
    """Whether the unit of a PNode yields to all other programs. ``--no-low-priority`` turns it off."""

    @property
    def name(self) -> str:
        """The command, followed by a hash of the home if that is not the default one."""
        if Path(self.home) == (state_folder() / HOMES[self.command]).resolve():
            return self.command
        return f"{self.command}-{hashlib.sha256(os.fsencode(self.home)).hexdigest()[:6]}"

    @property
    def file(self) -> Path:
        """Path of the definition, in a folder that belongs to this service."""
        return state_folder().absolute() / "services" / self.name / _FILE

    @property
    def cache(self) -> Path:
        """The folder that replaces the user's ``~/.cache``, which the isolation of a PNode's unit hides."""
        return Path(self.home, "cache")

    @property
    def is_pnode(self) -> bool:
        return self.command in ("join", "pnode")

    @property
    def has_low_priority(self) -> bool:
        return self.is_pnode and self.low_priority

    @property
    def domain(self) -> Domain | None:
        """The ``--domain`` of a gateway or a standby."""
        options = dict(word.split("=", 1) for word in self.arguments if "=" in word)
        return domain_of(options.get("--domain", ""), options.get("--acme-directory", ""), Path(self.home))

    @property
    def inherited_paths(self) -> list[str]:
        """The files and folders that the service's environment variables name."""
        paths = (path for name, value in self.environment.items() for path in _paths(name, value))
        return list(filter(os.path.isabs, paths))

    def save(self) -> None:
        files.make_private_folder(self.file.parent)
        with replacing(self.file, durable=True) as file:
            file.write(json.dumps(asdict(self), indent=1).encode())


def _paths(variable: str, value: str) -> list[str]:
    """Returns the paths in the value of a variable."""
    if not value or not variable.endswith(_PATH_VARIABLES):
        return []
    return list(filter(None, value.split(os.pathsep))) if variable == "SSL_CERT_DIR" else [value]


def _inherited(*, gpu: bool) -> dict[str, str]:
    """Returns the variables that a service inherits from this process, with absolute paths."""
    environment = dict(os.environ)
    if gpu:  # A service has another PATH, and its isolation would hide the folder.
        with suppress(ComputeError):
            environment[FOLDER_VARIABLE] = str(find_installation(os.environ).prefix)
    return {
        name: os.pathsep.join(os.path.abspath(os.path.expanduser(path)) for path in _paths(name, value)) or value
        for name, value in environment.items()
        if name.upper().startswith(_VARIABLES)
    }


def load(file: Path) -> Service:
    """Reads a definition. Raises :class:`UsageError` if it is damaged, and ``OSError``."""
    try:
        saved = json.loads(read_file(file))
        # A later version may have added fields before its upgrade was rolled back.
        known = {key: value for key, value in saved.items() if key in Service.__dataclass_fields__}
        values: dict[str, Any] = {
            key: tuple(value) if isinstance(value, list) else value for key, value in known.items()
        }
        return Service(**values)
    except (ValueError, TypeError, AttributeError) as error:
        raise UsageError(f"{file} is damaged ({error}): delete it, and install the service again") from error


def installed() -> list[Service]:
    """This user's services, ordered by name."""
    return [load(file) for file in sorted(state_folder().glob(f"services/*/{_FILE}"))]


def program() -> tuple[str, ...]:
    """Returns the command line that starts ``dcnr``. With an installer, it names the link or the launcher that upgrades switch."""
    if Path(sys.prefix).with_name("install.ps1").is_file():
        return (str(Path(sys.prefix).with_name("bin") / "dcnr.exe"),)
    current = Path(sys.prefix).with_name("current")
    return (str(current / "bin" / "dcnr"),) if current.resolve() == Path(sys.prefix).resolve() else THIS_VERSION


def define(context: Any, manager: str, without: str = "") -> Service:
    """Defines a service from the parser context of its command, with the values of flags, variables and the config file.

    ``without``: the name of a parameter that is left out.
    """
    from dcnr.runtime.store.opening import folder_of

    name = context.info_name
    arguments: list[str] = []
    readable: list[str] = []
    # All other processes use the client's key and the list of local networks.
    writable = [] if name in ("join", "pnode") else [str(state_folder().resolve())]
    for parameter in context.command.params:
        value = context.params.get(parameter.name)
        if parameter.name in ("home", without) or context.get_parameter_source(parameter.name).name == "DEFAULT":
            continue
        if isinstance(value, Path):
            value = value.absolute()
            readable.append(str(value))
        elif parameter.name in _STORES and value not in ("", "none") and not value.startswith("s3://"):
            value = folder_of(value)
            writable.append(str(value))
        if parameter.param_type_name == "argument":
            arguments.append(value)
        elif parameter.is_flag:
            arguments += (parameter.opts if value else parameter.secondary_opts)[:1]
        else:
            arguments += [f"{parameter.opts[0]}={each}" for each in (value if parameter.multiple else [value])]
    home = Path(context.params["home"] or state_folder() / HOMES[name]).resolve()
    return Service(
        command=name,
        home=str(home),
        arguments=tuple(arguments),
        environment=_inherited(gpu="--gpu" in arguments),
        readable=tuple(readable),
        writable=tuple(writable),
        manager=manager,
        program=program(),
        low_priority=_has_low_priority(name, arguments, home),
    )


def _has_low_priority(command: str, arguments: list[str], home: Path) -> bool:
    """Whether a PNode's service has low priority with these arguments. The home of ``dcnr join`` remembers an earlier choice."""
    from dcnr.pnode.process import settings

    if "--no-low-priority" in arguments:
        return False
    if command != "join" or "--low-priority" in arguments or "--defaults" in arguments:
        return True
    return "no_low_priority" not in settings.load(home)
