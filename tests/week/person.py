"""A person's requests to the gateway, as the pages send them, over HTTPS from the phone's home."""

import http.client
import json
import socket
import ssl
import time
from contextlib import closing, contextmanager

from tests.week.club import DOMAIN


class RequestFailed(Exception):
    """The gateway has replied with an error, or has not finished in time."""


FAILURES = RequestFailed, OSError, http.client.HTTPException


class Person:
    def __init__(self, club, key, patience_s, server=None):
        """``server``: the domain name and the address of another server than the club's."""
        self._server = server
        self._club, self.key, self._patience_s = club, key, patience_s
        self._tls = ssl.create_default_context(cadata="".join(root.read_text() for root in club.roots.iterdir()))

    def call(self, route, **body):
        """Returns the reply of a route of the pages. With a body, the request is a POST."""
        with self._request(f"/api/v1/{route}", body) as response:
            return json.load(response)

    def confirm(self, name):
        """As an organizer, lets in somebody who has joined by a link."""
        self.call("organize/people/confirm", name=name)

    def lend(self):
        """Returns the command with which a computer joins as this person's."""
        return self.call("me/machines/lend", url=f"https://{DOMAIN}")["commands"]["installed"]

    def ask(self, question):
        """Returns the model's own words from the documents. Unlike quotes, they show that a PNode answers."""
        chat = {"model": "current", "messages": [{"role": "user", "content": question}], "search_documents": True}
        events = list(self.stream("/v1/chat/completions", stream=True, guess=True, **chat))
        if not any(event.get("sources") for event in events):
            raise RequestFailed(f"expected an answer from the documents, found {events}")
        return "".join(choice["delta"].get("content") or "" for event in events for choice in event["choices"])

    def stream(self, path, **body):
        """Yields the server-sent events of a reply."""
        deadline = time.monotonic() + self._patience_s
        with self._request(path, body) as response:
            for line in response:
                if time.monotonic() > deadline:  # Keepalives prevent the socket's timeout.
                    raise RequestFailed(f"{path}: not finished after {self._patience_s} s")
                if line.startswith(b"data: {"):
                    event = json.loads(line.removeprefix(b"data: "))
                    if "error" in event:
                        raise RequestFailed(f"{path}: {event['error']}")
                    yield event

    @contextmanager
    def _request(self, path, body):
        headers = {"Content-Type": "application/json"}
        if self.key:
            headers["Authorization"] = f"Bearer {self.key}"
        name, address = self._server or (DOMAIN, self._club.public.ipv4)
        with closing(http.client.HTTPSConnection(name, context=self._tls)) as connection:
            with self._club.phone.host.entered():
                plain = socket.create_connection((address, 443), self._patience_s)
            connection.sock = self._tls.wrap_socket(plain, server_hostname=name)
            connection.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
            with connection.getresponse() as response:
                if response.status != http.HTTPStatus.OK:
                    raise RequestFailed(f"{path}: status {response.status}: {response.read().decode()}")
                yield response
