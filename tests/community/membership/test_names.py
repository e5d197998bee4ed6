"""What people call machines."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dcnr.community.membership.names import NAME_CHARACTERS, Names, check_machine_name, invented, name_of, readable
from dcnr.errors import UsageError
from dcnr.protocol.messages import NodeInfo
from tests.cli.test_nodes import node

ID, OTHER = "1234abcd" * 5, "5678abcd" * 5


def with_host(info: NodeInfo, hostname: str) -> NodeInfo:
    return replace(info, capabilities=replace(info.capabilities, hostname=hostname))


def test_the_host_name_is_for_networks_of_one_owner() -> None:
    assert name_of(with_host(node(ID), "desk.example")) == "desk.example"
    assert name_of(with_host(node(ID, untrusted=True), "desk.example")) == invented(ID)
    assert name_of(with_host(node(ID, operator="key"), "desk.example")) == invented(ID)
    assert name_of(with_host(node(ID, "laptop", untrusted=True), "desk.example")) == "laptop"
    assert name_of(node(ID)) == invented(ID), "as old as the first release"


def test_an_invented_name_stays_and_others_have_other_ones() -> None:
    names = [invented(f"{number:040x}") for number in range(200)]
    assert names == [invented(f"{number:040x}") for number in range(200)]
    assert len(set(names)) > 150
    assert all(readable(name) == name for name in names)


@pytest.mark.parametrize(
    ("sent", "shown"),
    [
        ("Ben's laptop", "Ben's laptop"),
        ("\x1b[2Jnight\n owl ", "[2Jnight owl"),
        ("\u202edesk", "desk"),
        ("n" * 5000, "n" * NAME_CHARACTERS),
        (ID[:12], ""),
        (" \t", ""),
    ],
)
def test_a_name_from_the_network_is_printable_and_short(sent: str, shown: str) -> None:
    assert readable(sent) == shown
    if sent != shown:
        with pytest.raises(UsageError, match=r"^name: found"):
            check_machine_name(sent)


def test_names_take_the_place_of_ids_in_texts() -> None:
    names = Names([node(ID, "desk"), node(OTHER, "lap")])
    text = f"PNode {ID[:8]} lost: {OTHER} could not reach it; see `dcnr explain {ID[:12]}`, session {'9' * 32}"
    assert names.in_text(text) == (
        f"PNode desk lost: lap could not reach it; see `dcnr explain {ID[:12]}`, session {'9' * 32}"
    )
    assert names.unknown_in(text) == {"9" * 32}
    assert Names([node(ID, "desk")], ids=True).in_text(ID[:8]) == f"desk ({ID[:8]})"


def test_the_id_tells_two_machines_of_one_name_apart() -> None:
    names = Names([node(ID, "desk"), node(OTHER, "desk")])
    assert names.in_text(f"{ID} and {OTHER[:8]}") == f"desk ({ID[:12]}) and desk ({OTHER[:8]})"
