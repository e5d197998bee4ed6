"""HTTPS for ``--domain``: a certificate that the gateway gets and renews by ACME (RFC 8555), with the HTTP-01 challenge."""
