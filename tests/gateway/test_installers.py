"""The command for a computer without DCNR, in a real shell. A script that records its arguments stands in for the installer."""

import asyncio
import os
import shutil
from types import SimpleNamespace

import pytest

from dcnr.community.membership.invite import Invite
from dcnr.gateway import application, installers
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED

WHEEL = "dcnr-0.7.0-py3-none-any.whl"
INVITE = Invite(community="c" * 64, addresses=("[2001:db8::4]:50050",), join_key="1" * 32)
INSTALLER = """mkdir -p ~/.local/bin && cp "$1" ~/installed
echo 'echo "$@" > ~/joined' > ~/.local/bin/dcnr && chmod +x ~/.local/bin/dcnr
"""


@pytest.mark.skipif(not all(map(shutil.which, ("sh", "curl", "openssl"))), reason="needs sh, curl and openssl")
async def test_one_command_installs_the_gateways_version_and_joins_but_runs_no_other_download(tmp_path, monkeypatch):
    for name, text in {"install": INSTALLER, "install.ps1": "", WHEEL: "the wheel"}.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(installers, "_PACKAGE", tmp_path)
    monkeypatch.setattr(application, "sys", SimpleNamespace(prefix=tmp_path))

    async def succeeds():
        command = installers.Installers(tmp_path).commands(url, INVITE)["posix"]
        variables = {"HOME": str(tmp_path), "TMPDIR": str(tmp_path), "PATH": os.environ["PATH"]}
        return await (await asyncio.create_subprocess_shell(command, env=variables)).wait() == 0

    async with served(Model(), KEYED, None, Calls()) as url:
        (tmp_path / WHEEL).write_text("not what the gateway sends")
        assert (await succeeds(), (tmp_path / "installed").exists()) == (False, False)
        (tmp_path / WHEEL).write_text("the wheel")
        assert await succeeds()
    assert (tmp_path / "installed").read_text() == "the wheel"
    assert (tmp_path / "joined").read_text() == f"service install join {INVITE}\n"
