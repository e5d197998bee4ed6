"""A hub on loopback, which answers like the Hugging Face Hub as far as downloads need it."""

from __future__ import annotations

import hashlib
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pytest
from huggingface_hub import constants

from dcnr.compute.formats import hub_requests

COMMIT = "607a30d783dfa663caf39e06633721c8d4cfcd7e"
HANG_UP = -1


class Hub:
    """``models``: the files of each model, by its name. ``gated``: names of those whose owner has not allowed the download."""

    def __init__(self) -> None:
        self.models: dict[str, dict[str, bytes]] = {}
        self.gated: set[str] = set()
        self.licence = "mit"
        self.status = 0
        """The answer to everything, if it is not 0."""
        self.reason = ""
        """The explanation that comes with that status."""
        self.failures: Iterator[int] = iter(())
        """The fate of each next request: 0 = it is answered, ``HANG_UP``, or else a status."""
        self.awake = threading.Event()
        """Requests wait while this is cleared."""
        self.awake.set()
        self.revisions = {"main", COMMIT}
        self.overrides: dict[str, Any] = {}
        """Fields that replace those of every model's description."""
        self.etags: dict[str, str] = {}
        """By file name, what is sent in place of the hash."""
        self.response_bytes_most = 1 << 40
        """A larger download is answered with status 400, as by the hub's CDN."""
        self.ranges = True
        """Whether the header ``Range`` is followed."""
        self.downloads: list[tuple[str, str]] = []
        """The name of each file that was sent, and the part that was asked for."""

    def add(self, name: str, folder: Path) -> None:
        self.models[name] = {
            path.relative_to(folder).as_posix(): path.read_bytes() for path in folder.rglob("*") if path.is_file()
        }


def _handler(hub: Hub) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_HEAD(self) -> None:
            self._answer()

        def do_GET(self) -> None:
            self._answer()

        def _answer(self) -> None:
            parts = self.path.partition("?")[0].strip("/").split("/")
            about = parts[:2] == ["api", "models"]
            owner, model, *rest = parts[2:] if about else parts
            name = f"{owner}/{model}"
            files = hub.models.get(name)
            hub.awake.wait()
            if (failure := next(hub.failures, 0)) == HANG_UP:
                self.close_connection = True
            elif failure:
                self._send(failure, b"")
            elif hub.status:
                self._send(hub.status, b"", {"X-Error-Message": hub.reason} if hub.reason else {})
            elif files is None:
                self._send(401, b"", {"X-Error-Code": "RepoNotFound"})
            elif rest and unquote(rest[1]) not in hub.revisions:
                self._send(404, b"", {"X-Error-Code": "RevisionNotFound"})
            elif about:
                self._send(200, json.dumps(self._description(name, files)).encode())
            elif name in hub.gated:
                self._send(403, b"", {"X-Error-Code": "GatedRepo"})
            elif (file := unquote("/".join(rest[2:]))) not in files:
                self._send(404, b"", {"X-Error-Code": "EntryNotFound", "X-Repo-Commit": COMMIT})
            else:
                self._file(file, files[file])

        def _description(self, name: str, files: dict[str, bytes]) -> dict[str, Any]:
            return {
                "id": name,
                "sha": COMMIT,
                "cardData": {"license": hub.licence},
                "siblings": [{"rfilename": file} for file in files],
                "tags": [],
                **hub.overrides,
            }

        def _file(self, name: str, data: bytes) -> None:
            etag = hub.etags.get(name) or hashlib.sha256(data).hexdigest()
            headers = {"X-Repo-Commit": COMMIT, "ETag": f'"{etag}"'}
            part = self.headers.get("Range", "")
            if self.command == "GET":
                hub.downloads.append((name, part))
            if not (part and hub.ranges):
                self._send(200, data, headers)
                return
            first, _, last = part.removeprefix("bytes=").partition("-")
            end = min(int(last or len(data)) + 1, len(data))
            headers["Content-Range"] = f"bytes {first}-{end - 1}/{len(data)}"
            self._send(206, data[int(first) : end], headers)

        def _send(self, status: int, body: bytes, headers: dict[str, str] | None = None) -> None:
            if self.command == "GET" and "ETag" in (headers or {}) and len(body) > hub.response_bytes_most:
                status, body, headers = 400, b"", None
            self.send_response(status)
            for key, value in (headers or {}).items():
                self.send_header(key, value)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            return

    return Handler


@contextmanager
def running(cache: Path, patch: pytest.MonkeyPatch) -> Iterator[Hub]:
    """A hub that the library uses in this process, with an empty cache."""
    hub = Hub()
    server = ThreadingHTTPServer(("127.0.0.1", 0), _handler(hub))
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)
    thread.start()
    address = f"http://127.0.0.1:{server.server_port}"
    patch.setattr(constants, "ENDPOINT", address)
    patch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", address + "/{repo_id}/resolve/{revision}/{filename}")
    patch.setattr(constants, "HF_HUB_CACHE", str(cache))
    patch.setattr(constants, "AGENT_HARNESSES_PATH", str(cache / "harnesses.json"), raising=False)
    patch.setattr(hub_requests, "PAUSES_S", (0.0,) * len(hub_requests.PAUSES_S))
    try:
        yield hub
    finally:
        hub.awake.set()
        server.shutdown()
        server.server_close()
        thread.join()
