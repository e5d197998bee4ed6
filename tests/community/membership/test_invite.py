import pytest
from hypothesis import given
from hypothesis import strategies as st

from dcnr.community.membership.invite import Invite, parse_invite
from dcnr.errors import UsageError

pytestmark = pytest.mark.portable


COMMUNITY = "0123456789abcdef" * 4
INVITE = Invite(community=COMMUNITY, addresses=("example.org:50050", "[2001:db8::1]:50051"), join_key="ab" * 16)


@pytest.mark.parametrize("invite", [INVITE, INVITE.place])
def test_an_invite_comes_back_from_its_text(invite: Invite) -> None:
    assert parse_invite(str(invite)) == invite


def test_a_mail_program_may_have_broken_the_line() -> None:
    text = str(INVITE)
    assert parse_invite(f"  {text[:50]}\r\n {text[50:]}\n") == INVITE


def test_the_check_may_be_left_out() -> None:
    assert parse_invite(str(INVITE).rpartition("-")[0]) == INVITE


@given(st.integers(0, len(str(INVITE)) - 1), st.sampled_from("0123456789abcdefghxyz.:,@#-"))
def test_one_changed_character_is_noticed(position: int, character: str) -> None:
    text = str(INVITE)
    changed = text[:position] + character + text[position + 1 :]
    if changed == text or changed[position] == "-" or text[position] == "-":
        return  # The dash before the check is what says that there is one.
    with pytest.raises(UsageError, match="invite"):
        parse_invite(changed)


@given(st.text(max_size=80))
def test_any_other_text_is_refused(text: str) -> None:
    for given_text in (text, f"dcnr://{text}", f"dcnr://{COMMUNITY}@{text}"):
        try:
            found = parse_invite(given_text)
        except UsageError:
            continue
        assert found.community == COMMUNITY
        assert found.addresses


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("192.168.1.5:50050", "begins with dcnr://"),
        (f"dcnr://{COMMUNITY[:-1]}@example.org:1", "64 hexadecimal characters"),
        (f"dcnr://{COMMUNITY}@example.org", "invalid address 'example.org'"),
        (f"dcnr://{COMMUNITY}@example.org:99999", "invalid address"),
        (f"dcnr://{COMMUNITY}@", "no address"),
    ],
)
def test_a_wrong_invite_is_explained(text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        parse_invite(text)
