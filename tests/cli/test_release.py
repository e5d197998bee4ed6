"""What the commands say of releases."""

from __future__ import annotations

from unittest.mock import MagicMock

import pytest
from typer.testing import CliRunner

from dcnr.cli import release
from dcnr.cli.main import app
from dcnr.ids import NetworkId
from dcnr.protocol.session.release import Release, ReleaseInfo


def test_a_rollback_by_the_name_of_a_release_names_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    net = MagicMock()
    before = Release(name="first", network=NetworkId("n"), network_name="gpt", weights={})
    net.__enter__.return_value.roll_back.return_value = ReleaseInfo(
        release=before, id=before.id, added_unix_s=0.0, promoted=True, current=True, used_by=()
    )
    monkeypatch.setattr(release, "open_client", lambda network: net)
    result = CliRunner().invoke(app, ["model", "rollback", "second"])
    assert result.stdout == "first is the current release of gpt again\n"
