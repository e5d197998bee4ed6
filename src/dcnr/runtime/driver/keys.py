"""Keys and certificates in files: the Ed25519 key by which others know a peer, and the certificate of its TLS connections."""

from __future__ import annotations

import datetime
import hashlib
import os
import secrets
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from dcnr.base.decoding import decoded
from dcnr.base.limits import GROUP_SECRET_DIGITS
from dcnr.base.platform import files
from dcnr.base.platform.durable import open_file, read_file, remove, sync_folder
from dcnr.community.membership.identity import TLS_NAME
from dcnr.errors import Unavailable
from dcnr.ids import Sha256, sha256_of

_FROM = datetime.datetime(1970, 1, 1)
_UNTIL = datetime.datetime(9999, 12, 31)
"""End of the validity of certificates. They are valid at all times, because volunteers' clocks may be wrong; some begin with 1970."""
_API_KEY = "dcnr-"
"""Prefix of API keys, by which people and secret scanners recognize them."""


class PrivateKey:
    """An Ed25519 key, made from its private ``seed`` of 32 bytes. Implements :class:`~dcnr.community.membership.identity.Signer`."""

    def __init__(self, seed: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(seed)
        self.key = self._key.public_key().public_bytes_raw()

    def sign(self, data: bytes) -> bytes:
        return self._key.sign(data)


def verify(key: bytes, signature: bytes, data: bytes) -> bool:
    """Whether ``signature`` is a valid Ed25519 signature of ``data``. A malformed key has no valid signature."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, data)
    except (InvalidSignature, ValueError):
        return False
    return True


def open_key(path: Path) -> PrivateKey:
    """The key in a file, which is created if it does not exist. Raises :class:`Unavailable`, ``OSError``."""
    seed = _read_private(path, lambda: os.urandom(32))
    if len(seed) != 32:
        raise Unavailable(f"{path} is damaged: a key has 32 bytes, found {len(seed)}. Restore it from a backup")
    return PrivateKey(seed)


def open_api_keys(path: Path) -> tuple[tuple[str, ...], bool]:
    """Read the API keys in a file, one a line (# begins a comment), and create the file with a new key if it is missing. Returns the keys
    and whether it was created. Raises :class:`Unavailable` if it has no key, ``OSError``."""
    made = not path.exists()
    files.make_private_folder(path.parent)
    text = _read_text(path, lambda: f"{_API_KEY}{secrets.token_urlsafe(32)}\n")
    keys = tuple(key for line in text.splitlines() if (key := line.strip()) and not key.startswith("#"))
    if not keys:
        raise Unavailable(f"{path} has no API key: write one into it, or delete the file to get a new one")
    return keys, made


def keep_key(path: Path, seed: bytes) -> bool:
    """Writes a private key into a file, unless that exists. Returns whether the file has this key. Raises ``OSError``."""
    return _read_private(path, lambda: seed) == seed


def copy_key(source: Path, target: Path) -> PrivateKey:
    """Copy a key file to or from a backup. Raises :class:`Unavailable` if the source is no key, ``FileExistsError`` if the target exists."""
    with open(source, "rb") as file:
        seed = file.read(33)
    if len(seed) != 32:
        raise Unavailable(f"{source} is not a copy of a key, which has 32 bytes: choose the file that was the backup")
    _create_private(target, seed)
    sync_folder(target.parent)
    return PrivateKey(seed)


@dataclass(frozen=True, slots=True, kw_only=True)
class Certificate:
    """A self-signed TLS certificate with its key, both in PEM form."""

    chain: bytes
    private: bytes
    sha256: Sha256
    """Hash of the certificate in DER form."""


def open_certificate(path: Path) -> Certificate:
    """The certificate in a file, which is created if it does not exist. Raises :class:`Unavailable`, ``OSError``."""
    data = _read_private(path, _new_certificate)
    try:
        der = x509.load_pem_x509_certificate(data).public_bytes(serialization.Encoding.DER)
    except ValueError as error:
        raise Unavailable(f"{path} is damaged ({error}): delete it, and a new certificate is made") from error
    begin = data.index(b"-----BEGIN CERTIFICATE")
    return Certificate(chain=data[begin:], private=data[:begin], sha256=sha256_of(der))


def open_secret(path: Path) -> str:
    """Reads the shared secret of a group of machines from a file, which is created if missing. Raises :class:`Unavailable`, ``OSError``."""
    secret = _read_text(path, lambda: secrets.token_hex(GROUP_SECRET_DIGITS // 2)).strip()
    if len(secret) != GROUP_SECRET_DIGITS:
        raise Unavailable(f"{path} is damaged: delete it, and the group gets a new secret")
    return secret


def group_certificate(secret: str) -> tuple[bytes, Certificate]:
    """The root certificate of a group, whose key follows from its secret, and a new certificate that this key has signed."""
    number = int.from_bytes(hashlib.sha256(f"dcnr group {secret}".encode()).digest()[:31]) + 1
    root, own = ec.derive_private_key(number, ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    # With a name of its own, the root of another group is unknown, which has a clearer error than a wrong signature.
    name = f"dcnr-group-{root.public_key().public_numbers().x % 16**16:016x}"
    authority = _builder(name, name, root).add_extension(x509.BasicConstraints(True, 0), critical=True)
    signed = _builder(TLS_NAME, name, own).sign(root, hashes.SHA256())
    return authority.sign(root, hashes.SHA256()).public_bytes(serialization.Encoding.PEM), Certificate(
        chain=signed.public_bytes(serialization.Encoding.PEM),
        private=_private(own),
        sha256=sha256_of(signed.public_bytes(serialization.Encoding.DER)),
    )


def _new_certificate() -> bytes:
    # gRPC refuses Ed25519 certificates.
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _builder(TLS_NAME, TLS_NAME, key).sign(key, hashes.SHA256())
    return _private(key) + certificate.public_bytes(serialization.Encoding.PEM)


def _builder(subject: str, issuer: str, key: ec.EllipticCurvePrivateKey) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, subject)]))
        .issuer_name(x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, issuer)]))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_FROM)
        .not_valid_after(_UNTIL)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(subject)]), critical=False)
    )


def _private(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _read_text(path: Path, make: Callable[[], str]) -> str:
    return decoded(_read_private(path, lambda: make().encode()), errors="replace")[0]


def _read_private(path: Path, make: Callable[[], bytes]) -> bytes:
    """The content of a file that only its owner may read. If it does not exist, it gets what ``make`` returns."""
    try:
        return read_file(path)
    except FileNotFoundError:
        pass
    data = make()
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    remove(temporary)
    _create_private(temporary, data)
    try:
        files.retrying(os.link, temporary, path)
    except FileExistsError:  # Another command was faster. What it has signed must stay valid.
        return read_file(path)
    except OSError:  # This file system has no hard links.
        files.retrying(os.replace, temporary, path)
    finally:
        remove(temporary)
    sync_folder(path.parent)
    return data


def _create_private(path: Path, data: bytes) -> None:
    """Write a new file that only its owner may read."""
    with open_file(path, "xb") as file:
        try:
            os.write(file.fileno(), data)
            files.sync_file(file.fileno())
        except OSError:
            remove(path)
            raise
