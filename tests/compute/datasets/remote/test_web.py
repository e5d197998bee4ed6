"""Files on a web server: reading, and every way in which that fails."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.remote_file import UNKNOWN, RemoteFile
from dcnr.compute.datasets.remote.web import Web
from dcnr.errors import CorruptObject, DCNRError, Refused, Unavailable, UsageError
from tests.compute.datasets.remote.web_server import WebServer, web_server

CONTENT = bytes(range(256)) * 5000


@pytest.fixture
def server() -> Iterator[WebServer]:
    with web_server(data_bin=CONTENT) as web:
        yield web


def at_home(host: str, port: int) -> list[str]:
    """Every name has the address of the test's own server."""
    return ["127.0.0.1"]


def reader(*hosts: str, silence_s: float = 20.0) -> Web:
    limits = replace(LIMITS, store_request_timeout_s=silence_s)
    return Web(Permission(hosts=frozenset(hosts)), limits, at_home)


def whole(source: RemoteFile) -> bytes:
    return b"".join(source.chunks())


def test_a_file_has_a_name_and_a_size_and_is_read_whole_or_in_parts(server: WebServer) -> None:
    source = reader(server.host).open(server.url("/data.bin"))
    assert (source.name, source.size, source.ranges) == ("data.bin", len(CONTENT), True)
    assert [wanted for _, wanted in server.requests] == ["bytes=0-0"], "the size is known before anything is read"
    assert whole(source) == CONTENT
    assert source.read(1000, 300) == CONTENT[1000:1300]


def test_servers_without_ranges_and_without_a_size_work_too(server: WebServer) -> None:
    server.ranges = False
    source = reader(server.host).open(server.url("/data.bin"))
    assert (source.size, source.ranges, whole(source)) == (len(CONTENT), False, CONTENT)
    with pytest.raises(Unavailable, match="does not send parts"):
        source.read(0, 10)


def test_a_name_is_decoded_and_a_query_is_never_shown(server: WebServer) -> None:
    server.files["/my%20data.txt"] = b"hello"
    source = reader(server.host).open(server.url("/my%20data.txt?key=secret"))
    assert (source.name, whole(source)) == ("my data.txt", b"hello")
    assert server.requests[-1][0] == "/my%20data.txt?key=secret"
    server.statuses["/my%20data.txt"] = 403
    with pytest.raises(Refused, match="403") as caught:
        whole(source)
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(("status", "cause"), [(403, "not allow"), (404, "no such file"), (500, "answers 500")])
def test_a_refused_file_is_an_error_with_uri_and_cause(server: WebServer, status: int, cause: str) -> None:
    server.statuses["/data.bin"] = status
    with pytest.raises(Unavailable if status == 500 else Refused, match=cause) as caught:
        reader(server.host).open(server.url("/data.bin"))
    assert server.url("/data.bin") in str(caught.value)
    assert str(status) in str(caught.value)


def test_a_silent_server_is_given_up(server: WebServer) -> None:
    server.silent.add("/data.bin")
    with pytest.raises(Unavailable, match="no answer in time"):
        reader(server.host, silence_s=0.05).open(server.url("/data.bin"))


@pytest.mark.parametrize("read", [whole, lambda source: source.read(0, 2000)], ids=["whole", "part"])
def test_shortened_and_changed_files_are_errors(server: WebServer, read: Callable[[RemoteFile], bytes]) -> None:
    source = reader(server.host).open(server.url("/data.bin"))
    server.cut["/data.bin"] = 1000
    with pytest.raises(Unavailable, match=r"1000 of|after 1000 bytes"):
        read(source)
    server.cut.clear()
    server.files["/data.bin"] = CONTENT + b"more"
    with pytest.raises(CorruptObject, match="has changed"):
        read(source)


def test_a_web_page_and_a_compressed_answer_are_not_taken_for_the_file(server: WebServer) -> None:
    server.headers["/data.bin"] = {"Content-Type": "text/html; charset=utf-8"}
    with pytest.raises(Unavailable, match="web page"):
        reader(server.host).open(server.url("/data.bin"))
    server.headers["/data.bin"] = {"Content-Encoding": "gzip"}
    with pytest.raises(Unavailable, match="compressed"):
        reader(server.host).open(server.url("/data.bin"))


def test_an_address_that_is_not_public_needs_permission(server: WebServer) -> None:
    """Also if a harmless name leads there. Nothing is sent to a refused address."""
    for host in (server.host, f"files.example:{server.port}"):
        with pytest.raises(Refused, match=r"loopback address: only --data-from .* allows"):
            reader().open(f"http://{host}/data.bin")
    assert server.requests == []


def test_the_connection_goes_to_the_address_that_was_checked(server: WebServer) -> None:
    """The name exists for the test's resolver only, so another look-up would fail. It is asked once per request."""
    asked: list[str] = []

    def resolve(host: str, port: int) -> list[str]:
        asked.append(host)
        return ["127.0.0.1"]

    web = Web(Permission(hosts=frozenset({"files.example"})), LIMITS, resolve)
    source = web.open(f"http://files.example:{server.port}/data.bin")
    assert source.read(5, 5) == CONTENT[5:10]
    assert asked == ["files.example"] * 2


def test_https_checks_the_certificate_of_the_name(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is for ``files.example``, which has the address of the test's own server."""
    certificate = Path(__file__).with_name("files_example.pem")
    with web_server(certificate, data_bin=CONTENT) as server:
        uri = f"https://files.example:{server.port}/data.bin"
        with pytest.raises(Unavailable, match="certificate is not valid: self-signed"):
            reader("files.example").open(uri)
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        source = reader("files.example").open(uri)
        assert (whole(source), source.read(7, 3)) == (CONTENT, CONTENT[7:10])
        with pytest.raises(Unavailable, match=r"certificate is not valid: .*other"):
            reader("other.example").open(f"https://other.example:{server.port}/data.bin")
        server.redirects["/down"] = f"http://files.example:{server.port}/data.bin"
        with pytest.raises(Refused, match="redirects from https to http://"):
            reader("files.example").open(f"https://files.example:{server.port}/down")


def test_redirects_are_followed_and_each_is_checked(server: WebServer) -> None:
    server.redirects |= {"/moved": "/data.bin", "/away": f"http://other.example:{server.port}/data.bin"}
    source = reader(server.host).open(server.url("/moved"))
    assert (source.name, whole(source)) == ("moved", CONTENT)
    before = len(server.requests)
    with pytest.raises(Refused, match=r"/away: other\.example has the address 127\.0\.0\.1"):
        reader(server.host).open(server.url("/away"))
    assert [path for path, _ in server.requests[before:]] == ["/away"]
    assert whole(reader(server.host, "other.example").open(server.url("/away"))) == CONTENT


def test_endless_redirects_and_other_schemes_are_errors(server: WebServer) -> None:
    server.redirects |= {"/loop": "/loop", "/file": "file:///etc/hostname"}
    with pytest.raises(Unavailable, match="more than 5 times"):
        reader(server.host).open(server.url("/loop"))
    with pytest.raises(DCNRError, match="expected http"):
        reader(server.host).open(server.url("/file"))


@pytest.mark.parametrize(
    "uri", ["http://", "http:///x", "http://127.0.0.1:99999/x", "http://name:secret@{host}/data.bin"]
)
def test_invalid_uris_are_refused_without_a_request(server: WebServer, uri: str) -> None:
    with pytest.raises(UsageError) as caught:
        reader(server.host).open(uri.format(host=server.host))
    assert "secret" not in str(caught.value)
    assert server.requests == []


def test_a_size_that_the_server_does_not_tell_is_unknown(server: WebServer) -> None:
    server.ranges = False
    server.headers["/data.bin"] = {"Transfer-Encoding": "identity", "Content-Length": ""}
    source = reader(server.host).open(server.url("/data.bin"))
    assert (source.size, whole(source)) == (UNKNOWN, CONTENT)


def test_the_length_of_a_part_is_not_the_size_of_the_file(server: WebServer) -> None:
    server.hidden_size = True
    source = reader(server.host).open(server.url("/data.bin"))
    assert (source.size, source.ranges, whole(source)) == (UNKNOWN, False, CONTENT)
