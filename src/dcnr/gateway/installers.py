"""Serves the installers and the wheel of this installation, and words the commands that install DCNR from them and join a community."""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Iterator
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response

from dcnr.base.platform.shell import quote_powershell
from dcnr.community.membership.invite import Invite
from dcnr.gateway.routes import ANYONE, Route

_PACKAGE = Path(__file__).resolve().parents[1]
_FOLDER = "download"
_POSIX, _WINDOWS = "install", "install.ps1"


class Installers:
    """The files for a computer without DCNR. There are none unless the installer has kept its wheel in ``environment``."""

    def __init__(self, environment: Path) -> None:
        wheel = next(environment.glob("dcnr-*.whl"), None)
        paths = (_PACKAGE / _POSIX, _PACKAGE / _WINDOWS, wheel) if wheel else ()
        self._files = {path.name: path.read_bytes() for path in paths}
        self._wheel = wheel.name if wheel else ""

    def routes(self) -> Iterator[Route]:
        async def send(request: Request) -> Response:
            content = self._files[request.url.path.rpartition("/")[2]]
            return Response(content, media_type="application/octet-stream")

        return (Route(f"/{_FOLDER}/{name}", send, ANYONE) for name in self._files)

    def commands(self, url: str, invite: Invite) -> dict[str, str]:
        """Returns one line that joins with ``invite`` for a computer with DCNR (``installed``), and for one without it (``posix``,
        ``windows``), which downloads from the gateway at ``url``.

        A command has the hashes of its downloads, because that computer does not know a community's own certificate.
        """
        join = f"service install join {shlex.quote(str(invite))}"
        commands = {"installed": f"dcnr {join}"}
        if self._files:
            commands["posix"] = f"{self._for_posix(url)} && ~/.local/bin/dcnr {join}"
            commands["windows"] = self._for_windows(url, f"service install join {quote_powershell(str(invite))}")
        return commands

    def _for_posix(self, url: str) -> str:
        names = _POSIX, self._wheel
        downloads = " ".join(f"-O {shlex.quote(f'{url}/{_FOLDER}/{name}')}" for name in names)
        digest = hashlib.sha256(b"".join(self._files[name] for name in names)).hexdigest()
        check = f"cat {shlex.join(names)} | openssl sha256 | grep -q {digest}"
        return f'cd "$(mktemp -d)" && curl -fsSk {downloads} && {check} && sh {shlex.join(names)}'

    def _for_windows(self, url: str, arguments: str) -> str:
        names = _WINDOWS, self._wheel
        downloads = " ".join(f"-O {quote_powershell(f'{url}/{_FOLDER}/{name}')}" for name in names)
        digests = " ".join(hashlib.sha256(self._files[name]).hexdigest() for name in names)
        check = f"\"$((Get-FileHash {', '.join(names)}).Hash)\" -eq '{digests}'"
        install = f"powershell -ExecutionPolicy Bypass -File {' '.join(names)}"
        join = rf'& "$env:LOCALAPPDATA\dcnr\program\bin\dcnr.exe" {arguments}'
        return f"cd $env:TEMP; curl.exe -fsSk {downloads}; if ({check}) {{ {install}; if ($?) {{ {join} }} }}"
