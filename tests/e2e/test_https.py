"""A real gateway with a certificate and a public address, and the warning without one."""

import json
import ssl
import urllib.error
import urllib.request

import pytest
from typer.testing import CliRunner

from dcnr.cli.gateway import AccessFlags, offers
from dcnr.cli.main import app
from dcnr.errors import UsageError
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.gateway.proxies import write_certificate

pytestmark = pytest.mark.trial


PUBLIC = "https://chat.example.org/club"


@pytest.fixture
def files(tmp_path):
    return write_certificate(tmp_path)


def test_a_personal_link_names_the_public_address_and_its_key_works_over_https(files, tmp_path):
    options = (
        "--listen",
        "127.0.0.1:0",
        "--tls-cert",
        str(files[0]),
        "--tls-key",
        str(files[1]),
        "--public-url",
        f"{PUBLIC}/",
    )
    with LocalNetwork(tmp_path / "network", 0, gateway=options) as local:
        done = CliRunner().invoke(app, ["people", "add", "Ana", "--json", "--network", local.address])
        person = json.loads(done.stdout)
        assert person["link"] == f"{PUBLIC}/#key={person['key']}"

        def profile(**headers):
            url = f"https://localhost:{local.gateways[0].address.rpartition(':')[2]}/api/v1/me"
            request = urllib.request.Request(url, headers=headers | {"Host": "chat.example.org"})
            with urllib.request.urlopen(request, context=ssl.create_default_context(cafile=files[0])) as response:
                return json.load(response)

        assert profile(Authorization=f"Bearer {person['key']}")["name"] == "Ana"
        with pytest.raises(urllib.error.HTTPError, match="401") as refusal:  # A proxy may be in front of it.
            profile()
        refusal.value.close()


@pytest.mark.parametrize(
    ("listen", "url", "tls", "community", "warned"),
    [
        ("127.0.0.1:1", "", False, False, False),
        ("127.0.0.1:1", PUBLIC, False, False, False),
        ("127.0.0.1:1", "http://chat.example.org", False, True, True),
        ("192.168.1.5:1", "", False, False, True),
        ("192.168.1.5:1", "", False, True, False),
        ("192.168.1.5:1", "", True, False, False),
    ],
)
def test_plain_http_beyond_loopback_gets_a_warning(files, capsys, tmp_path, listen, url, tls, community, warned):
    if community:
        (tmp_path / "https").mkdir()
    certificate, key = files if tls else (None, None)
    exposure = AccessFlags(public_url=url, tls_cert=certificate, tls_key=key).exposure(listen, tmp_path)
    offers(exposure.url_of_child(listen, tmp_path))
    assert ("plain HTTP" in capsys.readouterr().err) == warned


def test_wrong_options_are_refused_with_the_cause(files, tmp_path):
    for (url, certificate, key), reason in [
        (("", files[0], None), "in --tls-key FILE"),
        (("", files[1], files[0]), "expected a PEM certificate"),
        (("", None, files[1]), "needs --tls-cert"),
        (("chat.example.org", None, None), "expected http"),
    ]:
        with pytest.raises(UsageError, match=reason):
            AccessFlags(public_url=url, tls_cert=certificate, tls_key=key).exposure("127.0.0.1:1", tmp_path)
