"""The address on which ``dcnr serve`` listens."""

from __future__ import annotations

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.errors import AddressInUse

BOTH = "give --listen HOST:PORT, or --host and --port, not both"


@pytest.mark.parametrize(
    ("flags", "variables", "config", "expected"),
    [
        ("", {}, "", "127.0.0.1:8000 is taken. Choose another --port"),
        ("--host ::1 --port 81", {}, "", "[::1]:81 is taken"),
        ("--listen localhost:81", {}, "", "localhost:81 is taken. Choose another port in --listen"),
        ("--listen [::1]:81", {}, "", "[::1]:81 is taken"),
        ("--listen 81", {}, "", "127.0.0.1:81 is taken"),
        ("--listen :81", {}, "", "127.0.0.1:81 is taken"),
        ("--listen http://localhost:81", {}, "", "--listen takes HOST:PORT without a scheme"),
        ("--listen localhost", {}, "", "--listen takes HOST:PORT"),
        ("--listen 81 --port 8000", {}, "", BOTH),
        ("--listen 81 --host localhost", {}, "", BOTH),
        ("", {}, "[serve]\nlisten = 81\nport = 82", BOTH),
        ("--listen 81", {"DCNR_SERVE_PORT": "82"}, "", "127.0.0.1:81 is taken"),
        ("--port 82", {"DCNR_SERVE_LISTEN": "81"}, "", "127.0.0.1:82 is taken"),
        ("", {"DCNR_SERVE_LISTEN": "81"}, "[serve]\nport = 82", "127.0.0.1:81 is taken"),
        ("", {}, "listen = '0.0.0.0:50050'", "127.0.0.1:8000 is taken"),
        ("", {}, "port = 82\n[serve]\nlisten = 81", "127.0.0.1:81 is taken"),
        ("", {}, "listen = 81\n[serve]\nport = 82", "127.0.0.1:82 is taken"),
    ],
)
def test_the_address_comes_from_the_highest_layer(flags, variables, config, expected, tmp_path, monkeypatch):
    def taken(address: str) -> None:
        raise AddressInUse(f"{address} is taken")

    monkeypatch.setattr("dcnr.gateway.web_server.listening", taken)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    file = tmp_path / "dcnr.toml"
    file.write_text(config)
    result = CliRunner().invoke(app, ["serve", "--config", str(file), *flags.split()], env=variables)
    assert f"error: {expected}" in result.stderr
