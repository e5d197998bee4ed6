"""Which servers have the files of a dataset, and who can read from all of them."""

from __future__ import annotations

import pytest

from dcnr.ids import Sha256
from dcnr.model.recipe.origin import SERVERS_MOST, Origin, OriginFile, can_read


def an_origin(*uris: str) -> Origin:
    files = tuple(OriginFile(uri=uri, size=1, rows=1, blocks=(Sha256("0" * 64),)) for uri in uris)
    return Origin(block_bytes=1, train=files[:1], validation=files[1:])


@pytest.mark.parametrize(
    ("uris", "servers"),
    [
        (["https://Example.org/a", "https://example.org:443/b"], ("example.org:443",)),
        (["http://example.org/a", "http://[::1]:8000/b"], ("example.org:80", "[::1]:8000")),
        (["http://[::1]/a"], ("[::1]:80",)),
        (["https://example.org/a", "s3://bucket/b"], ()),
        ([f"https://{n}.example.org/a" for n in range(SERVERS_MOST + 1)], ()),
    ],
)
def test_the_servers_of_a_dataset(uris: list[str], servers: tuple[str, ...]) -> None:
    assert an_origin(*uris).servers == servers


@pytest.mark.parametrize(
    ("hosts", "servers", "can"),
    [
        (["example.org"], ["example.org:443"], True),
        (["example.org:443"], ["example.org:443"], True),
        (["example.org:80"], ["example.org:443"], False),
        (["example.org"], ["example.org:443", "other.example:80"], False),
        (["::1"], ["[::1]:8000"], True),
        (["[::1]"], ["[::1]:8000"], True),
        (["example.org"], [], False),
    ],
)
def test_a_pnode_must_be_allowed_to_read_from_all_servers(hosts: list[str], servers: list[str], can: bool) -> None:
    assert can_read(hosts, servers) is can
