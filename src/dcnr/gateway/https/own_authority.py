"""Issues the certificates of a server in a LAN, for which no public authority vouches.

Phones only install the certificate of an authority, and some ignore its name constraints. So the root signs one intermediate with the same
constraints, which every verifier enforces, and its key is never stored. All functions take and return PEM, a private key before its chain.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dcnr.community.membership.reachability import is_ip

type Scope = IPv4Network | IPv6Network | str
"""The hosts for which an authority can vouch: a range of addresses, or one name."""
type _Signer = tuple[x509.Name, ec.EllipticCurvePrivateKey]

_AUTHORITY_VALID = datetime(2020, 1, 1, tzinfo=UTC), datetime(2070, 1, 1, tzinfo=UTC)
"""The validity of every authority. It is fixed, so that a wrong clock cannot spoil what people have installed."""
_LIFETIME = timedelta(days=820)
"""The validity of a server's certificate. Apple's systems refuse more than 825 days."""
_CLOCK_SKEW = timedelta(days=2)
"""Time by which a certificate is backdated for clients whose clocks are late, and by which it is replaced before it expires."""
_PRIVATE_PREFIX = 16
"""Length of the prefix that a private IPv4 address keeps when a router assigns another one."""
_PEM = serialization.Encoding.PEM


def scope_of(host: str) -> Scope:
    """Returns the scope of the authority for a host, which is a name or an IP address."""
    if not is_ip(host):
        return host
    address = ip_address(host)
    if address.version == 4 and address.is_private:
        return ip_network((address, _PRIVATE_PREFIX), strict=False)
    return ip_network(address)


def new_authority(scope: Scope) -> bytes:
    """Returns the key of a new intermediate, its certificate, and that of its root."""
    label = secrets.token_hex(4)  # A client may trust several roots, and finds them by name.
    root, issuer = _new_signer(f"DCNR local network {label}"), _new_signer(f"DCNR issuer {label}")

    def certified(subject: _Signer, authorities_below: int) -> bytes:
        critical = x509.BasicConstraints(True, authorities_below), _usage(signs_certificates=True), _constraints(scope)
        return _certificate(subject, root, _AUTHORITY_VALID, critical)

    return _private(issuer[1]) + certified(issuer, 0) + certified(root, 1)


def root_of(authority: bytes) -> bytes:
    """Returns the certificate that clients trust."""
    return x509.load_pem_x509_certificates(authority)[-1].public_bytes(_PEM)


def issue(authority: bytes, host: str, now: datetime) -> bytes:
    """Returns a new key with its chain for ``host``. Raises ``ValueError`` if ``authority`` is damaged."""
    key, chain = serialization.load_pem_private_key(authority, None), x509.load_pem_x509_certificates(authority)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    # With a space, no verifier takes the common name for a host name.
    server, begins = _new_signer("DCNR server"), now - _CLOCK_SKEW
    critical = x509.BasicConstraints(False, None), _usage(signs_certificates=False)
    name = x509.IPAddress(ip_address(host)) if is_ip(host) else x509.DNSName(host)
    validity, names = (begins, begins + _LIFETIME), [x509.SubjectAlternativeName([name])]
    leaf = _certificate(server, (chain[0].subject, key), validity, critical, names)
    return _private(server[1]) + leaf + b"".join(one.public_bytes(_PEM) for one in chain)


def is_usable(issued: bytes, authority: bytes, now: datetime) -> bool:
    """Whether a result of :func:`issue` comes from ``authority``, and is valid for a while. Raises ``ValueError`` if it is damaged."""
    leaf, *chain = x509.load_pem_x509_certificates(issued)
    is_valid = leaf.not_valid_before_utc <= now < leaf.not_valid_after_utc - _CLOCK_SKEW
    return is_valid and chain == x509.load_pem_x509_certificates(authority)


def _constraints(scope: Scope) -> x509.NameConstraints:
    """Constrains both names and addresses, because a kind that is not listed would be allowed entirely."""
    if isinstance(scope, str):
        addresses = x509.IPAddress(ip_network("0.0.0.0/0")), x509.IPAddress(ip_network("::/0"))
        return x509.NameConstraints([x509.DNSName(scope)], [x509.DNSName(f".{scope}"), *addresses])
    return x509.NameConstraints([x509.IPAddress(scope), x509.DNSName("invalid")], None)


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _new_signer(name: str) -> _Signer:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)]), ec.generate_private_key(ec.SECP256R1())


def _certificate(
    subject: _Signer,
    issuer: _Signer,
    validity: tuple[datetime, datetime],
    critical: Sequence[x509.ExtensionType],
    further: Sequence[x509.ExtensionType] = (),
) -> bytes:
    (name, key), (issuer_name, issuer_key) = subject, issuer
    builder = x509.CertificateBuilder(issuer_name, name, key.public_key(), x509.random_serial_number(), *validity)
    usual = (
        x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]),
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
    )
    for extension in (*critical, *usual, *further):
        builder = builder.add_extension(extension, critical=extension in critical)
    return builder.sign(issuer_key, hashes.SHA256()).public_bytes(_PEM)


def _private(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
