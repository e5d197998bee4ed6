"""``dcnr gateway``: the HTTP server for the OpenAI-compatible API and the dashboard."""

from __future__ import annotations

import importlib.util
import sys
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urlsplit

import typer

from dcnr.base.installation import extra_command
from dcnr.base.platform.shell import quote
from dcnr.cli.connection import find_network
from dcnr.cli.domain import AcceptTermsOption, AcmeDirectoryOption, DomainOption, record_consent, require_ports
from dcnr.cli.flags import flag_group, headings
from dcnr.cli.options import NetworkOption
from dcnr.cli.show.output import say, warn
from dcnr.errors import Unavailable, UsageError
from dcnr.gateway.https.domain import HTTPS_PORT, Domain, domain_of, everywhere
from dcnr.model.weight_formats import precisions
from dcnr.runtime.home.addresses import is_local, is_loopback, parse_listen, parse_names
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    import ssl

    from dcnr.gateway.https.certificate import ManagedCertificate

LISTEN, STANDBY_LISTEN = "127.0.0.1:8000", "0.0.0.0:8000"
"""The default addresses of a gateway and of a standby's, which ``--domain`` replaces."""
KEYS = "api-keys"
"""Name of the file with API keys in a gateway's home folder."""
_ACCESS = "local-access"
"""Name of the file in its home folder in which the gateway of `dcnr up` reports its :class:`~dcnr.gateway.local_access.LocalAccess`."""
ApiKeyFileOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="API keys, one per line. A missing file is created with a new key, which is printed. Default: api-keys in the gateway's "
        "home folder, and no keys if only this machine reaches the address and the network is no community.",
    ),
]
ServePrecisionOption = Annotated[
    str,
    typer.Option(
        help="Precision of the served weights: int8 (the default), or fp16 or float32, which are more exact and slower. GGUF weights keep theirs.",
        show_default=False,
    ),
]


def check_precision(precision: str) -> None:
    if precision not in ("", *precisions()):
        *others, last = precisions()
        raise UsageError(f"--serve-precision {precision}: expected {', '.join(others)} or {last}")


def parse_url(given: str, option: str) -> str:
    """Returns a gateway's address in lower case, without a default port or a trailing slash. Raises :class:`UsageError`."""
    with suppress(ValueError, UsageError):
        url = urlsplit(given.strip())
        if url.scheme in ("http", "https") and not (url.query or url.fragment) and given.isprintable():
            return _origin(f"{url.scheme}://{url.netloc}") + url.path.rstrip("/")
    raise UsageError(f"{option} {given}: expected http(s)://HOST[:PORT][/PATH], as in https://chat.example.org")


def is_local_url(url: str) -> bool:
    return is_loopback(urlsplit(url).hostname or "")


def warn_of_plain_http(url: str) -> None:
    if url.startswith("http:") and not is_local_url(url):
        warn(
            f"warning: {url} is plain HTTP, so others on the network can read keys and conversations. Give the gateway --domain NAME "
            "or --tls-cert FILE, or put a proxy with HTTPS in front of it"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Exposure:
    """How a gateway is reached."""

    listen: str
    public_url: str = ""
    tls: ssl.SSLContext | None = None
    domain: Domain | None = None

    @property
    def needs_keys(self) -> bool:
        """Whether other machines reach the gateway, directly or through a proxy."""
        return not is_local(self.listen) or bool(self.public_url and not is_local_url(self.public_url))

    def url(self, address: str) -> str:
        """Names the gateway at ``address`` before its start; without a scheme if that depends on whether its network is a community."""
        if not (self.domain or self.tls or is_local(address)):
            return address
        return self.public_url if self.domain else f"{'https' if self.tls else 'http'}://{address}"

    def managed_certificate(self) -> ManagedCertificate | None:
        if self.domain is None:
            return None
        from dcnr.gateway.https.certificate import ManagedCertificate

        return ManagedCertificate(self.domain, warn)

    def url_of_child(self, address: str, home: Path) -> str:
        """Returns the URL of a gateway that another process runs at ``address``, with the folder ``home``."""
        from dcnr.gateway.https.lan import LanHttps
        from dcnr.gateway.web_server import reachable_url

        url = self.public_url or reachable_url("https" if self.tls else "http", address)
        return url if self.tls or is_local(address) else LanHttps(home).secured(url, address)


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessFlags:
    """The flags for a gateway that `dcnr gateway`, `dcnr up` and `dcnr standby` share."""

    domain: DomainOption = ""
    accept_terms: AcceptTermsOption = False
    acme_directory: AcmeDirectoryOption = ""
    public_url: Annotated[
        str,
        typer.Option(
            metavar="URL",
            help="Address at which people reach the gateway, such as https://chat.example.org, for their links. Requests then need a key.",
        ),
    ] = ""
    tls_cert: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="Serve HTTPS with this certificate chain (PEM). It is read again when it changes."
        ),
    ] = None
    tls_key: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The certificate's private key (PEM). Default: in the same file."),
    ] = None
    api_key_file: ApiKeyFileOption = None
    allow_origin: Annotated[
        str,
        typer.Option(
            metavar="ORIGIN,...",
            help="Web pages that may call the API from a browser (CORS), such as https://chat.example.org; * allows all.",
        ),
    ] = ""

    def exposure(self, listen: str, home: Path) -> Exposure:
        """Checks the flags for a gateway in ``home``, and asks for consent to an authority's terms. Raises
        :class:`DCNRError`."""
        from dcnr.gateway.web_server import tls_context

        domain, certificate = domain_of(self.domain, self.acme_directory, home), self.tls_cert
        if self.tls_key is not None and certificate is None:
            raise UsageError("--tls-key needs --tls-cert")
        url = self.public_url and parse_url(self.public_url, "--public-url")
        if domain is None:
            tls = tls_context(certificate, self.tls_key) if certificate else None
            return Exposure(listen=listen, public_url=url, tls=tls)
        own_url = f"https://{domain.name}"
        if certificate or url not in ("", own_url) or listen not in (LISTEN, STANDBY_LISTEN):
            other = "--tls-cert" if certificate else "--public-url" if url else f"the address {listen}"
            raise UsageError(f"--domain serves {own_url} at port 443 with its own certificate: leave out {other}")
        require_ports()
        record_consent(domain, self.accept_terms)
        return Exposure(listen=everywhere(HTTPS_PORT), public_url=own_url, domain=domain)


ACCESS_FLAGS = " ".join(flag.name for flag in fields(AccessFlags))


def offers(url: str) -> str:
    """Returns the sentence about a gateway that has started, and warns of plain HTTP beyond loopback."""
    warn_of_plain_http(url)
    return f"the dashboard is at {url}/ and the OpenAI-compatible API at {url}/v1"


def parse_origins(text: str) -> tuple[str, ...]:
    """The origins of ``--allow-origin`` as browsers send them. Raises :class:`UsageError`."""
    return tuple(origin if origin == "*" else _origin(origin) for origin in parse_names(text))


def _origin(given: str) -> str:
    with suppress(ValueError):
        url = urlsplit(given.lower())
        default_port = url.port is not None and url.port == {"http": 80, "https": 443}.get(url.scheme)
        if url.scheme and url.hostname and not (url.path.strip("/") or url.query or {"@", "*"} & {*url.netloc}):
            return f"{url.scheme}://{url.netloc.rpartition(':')[0] if default_port else url.netloc}"
    raise UsageError(f"--allow-origin {given}: expected SCHEME://HOST[:PORT], as in https://chat.example.org, or *")


def has_packages() -> bool:
    """Whether the optional packages of the web server are installed."""
    return importlib.util.find_spec("uvicorn") is not None


def require_packages(subject: str = "the gateway") -> None:
    """Raises :class:`Unavailable` with the command that installs the web server's packages, if they are missing."""
    if not has_packages():
        raise Unavailable(f"{subject} needs more packages: {extra_command('http')}")


def open_keys(url: str, file: Path | None) -> tuple[str, ...]:
    """Returns the API keys in ``file`` (none for ``None``), and prints the key if it had to be created. Raises :class:`Unavailable` if the
    gateway's packages are missing, or if the file has no key."""
    require_packages()
    if file is None:
        return ()
    from dcnr.runtime.driver.keys import open_api_keys

    keys, made = open_api_keys(file)
    if made:
        warn(f"API key for {url}, kept in {file}:  {keys[0]}")
    return keys


class CommunityKeys:
    """The API keys in the folder ``home`` of a gateway on loopback, which it needs if its community demands them."""

    def __init__(self, home: Path) -> None:
        self._file, self._report = home / KEYS, home / _ACCESS
        self._is_new = not self._file.exists()

    def open(self, url: str, access: str) -> tuple[str, ...]:
        """Returns the API keys that ``access``, a ``LocalAccess``, demands, and tells the user about them. A gateway that `dcnr up` has
        started writes ``access`` to a file instead, for :meth:`tell_reported`. Raises :class:`Unavailable`, ``OSError``."""
        from dcnr.gateway.local_access import LocalAccess
        from dcnr.runtime.driver.keys import open_api_keys
        from dcnr.runtime.process.lifecycle import supervised

        keys = open_api_keys(self._file)[0] if access == LocalAccess.KEYED else ()
        if supervised():
            self._report.write_bytes(access.encode())
        elif access == LocalAccess.KEYLESS:
            warn(
                f"warning: {url} needs no key, because this community was founded before version 0.4. A reverse proxy under this account "
                f"would give everybody the owner's rights. To demand a key, add --api-key-file {quote(str(self._file))}"
            )
        # A service's log does not get the key again at each start.
        elif keys and (self._is_new or sys.stderr.isatty()):
            warn(f"API key for {url}, kept in {self._file}:  {keys[0]}")
            warn(f"this link opens the dashboard with it:  {url}/#key={keys[0]}")
        elif keys:
            warn(f"{url} needs an API key, which is kept in {self._file}")
        return keys

    def tell_reported(self, url: str) -> None:
        """Tells the user of `dcnr up` what its gateway has reported."""
        with suppress(FileNotFoundError):
            self.open(url, self._report.read_text(encoding="utf-8"))


@headings(
    {
        "Access": "listen domain accept_terms acme_directory public_url tls_cert tls_key api_key_file allow_host allow_origin"
    }
)
@flag_group("access")
def gateway(
    access: AccessFlags,
    listen: Annotated[
        str,
        typer.Option(
            metavar="ADDR",
            help="Address to listen on, as HOST:PORT. If other machines reach it, or in a community, requests need an API key.",
        ),
    ] = LISTEN,
    network: NetworkOption = None,
    allow_host: Annotated[
        str,
        typer.Option(
            metavar="NAME,...",
            help="Further host names that clients may use for a loopback address, such as host.docker.internal.",
        ),
    ] = "",
    serve_precision: ServePrecisionOption = "",
    home: Annotated[
        Path | None,
        typer.Option(help="Folder for the log, the keys and the search index. Default: ~/.local/state/dcnr/gateway."),
    ] = None,
) -> None:
    """Serve the OpenAI-compatible API, chat page and dashboard."""
    listen, origins = parse_listen(listen), parse_origins(access.allow_origin)
    check_precision(serve_precision)
    folder = home or state_folder() / "gateway"
    exposure = access.exposure(listen, folder)
    file = access.api_key_file or (folder / KEYS if exposure.needs_keys else None)
    network_address = find_network(network)
    keys = open_keys(exposure.url(listen), file)
    from dcnr.cli.planning.community_training import forecast
    from dcnr.gateway.process import run_gateway

    run_gateway(
        network=network_address,
        listen=exposure.listen,
        home=folder,
        keys=keys,
        keys_for=CommunityKeys(folder).open,
        hosts=parse_names(allow_host),
        origins=origins,
        precision=serve_precision,
        public_url=exposure.public_url,
        tls=exposure.tls,
        certificate=exposure.managed_certificate(),
        ready=lambda url: say(f"{offers(url)} (Ctrl-C ends it)"),
        forecast_training=forecast,
    )
