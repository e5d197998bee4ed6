"""The real nginx and Caddy, with the recipes of the guide. Without one, its tests are skipped."""

import datetime
import os
import re
import shutil
import socket
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.waiting import until

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "https.md"
NAME = "chat.example.org"
BARE = "server { listen 443; location / { proxy_pass http://127.0.0.1:8000; } }"


def write_certificate(folder, key=None, host="localhost"):
    """Writes a self-signed certificate for a host, and its key. Returns both paths."""
    key, name = key or ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={host}")
    valid = datetime.datetime(2000, 1, 1), datetime.datetime(2100, 1, 1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, *valid)
    certificate = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), False)
    pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
    folder.mkdir(exist_ok=True)
    (folder / "fullchain.pem").write_bytes(certificate.sign(key, hashes.SHA256()).public_bytes(pem))
    (folder / "privkey.pem").write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain))
    return folder / "fullchain.pem", folder / "privkey.pem"


def recipe(language):
    return re.findall(rf"```{language}\n(.*?)```", GUIDE.read_text(), re.DOTALL)[0]


def failover_recipe(language, gateways, trusted):
    """The recipe for one name, with the addresses of three gateways, and the file of their certificates, which are for ``NAME``."""
    _, text = re.findall(rf"```{language}\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    for name, address in zip(("founder", "standby1", "standby2"), gateways, strict=True):
        text = text.replace(f"{name}.example.org:8443", address)
    return text.replace("/etc/dcnr/gateways.pem", str(trusted))


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


def nginx(site, folder, port, upstream=""):
    """Runs nginx with a site, whose addresses and certificate are replaced by the test's."""
    program = _program("nginx")
    site = site.replace("listen 443", f"listen 127.0.0.1:{port}").replace("127.0.0.1:8000", upstream)
    site = site.replace("/etc/letsencrypt/live/chat.example.org", str(folder))
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    paths = "".join(f"{kind}_temp_path {folder}/{kind};" for kind in kinds)
    main = f"daemon off; master_process off; pid {folder}/pid; events {{}} http {{ access_log off; gzip on; {paths}\n{site}\n}}"
    (folder / "nginx.conf").write_text(f"user root; {main}" if os.geteuid() == 0 else main)
    (folder / "proxy_params").symlink_to("/etc/nginx/proxy_params")
    return _running([program, "-e", "stderr", "-c", folder / "nginx.conf"], folder, port)


def caddy(site, folder, port, upstream=""):
    """The same for Caddy. With a certificate of its own, it contacts no authority."""
    own = f"localhost:{port} {{\nbind 127.0.0.1\ntls {folder}/fullchain.pem {folder}/privkey.pem"
    site = site.replace("127.0.0.1:8000", upstream).replace("chat.example.org {", own)
    assert own in site
    (folder / "Caddyfile").write_text(f"{{\nadmin off\nauto_https off\nocsp_stapling off\n}}\n{site}")
    return _running([_program("caddy"), "run", "--config", folder / "Caddyfile"], folder, port)


def _program(name):
    if (found := shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")) is None:
        pytest.skip(f"{name} is not on the PATH")
    return found


@contextmanager
def _running(command, folder, port):
    def listens():
        assert process.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, env={"HOME": str(folder)}) as process:
        try:
            until(listens)
            yield
        finally:
            process.kill()
