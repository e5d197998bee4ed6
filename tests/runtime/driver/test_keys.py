"""Keys in files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from dcnr.errors import Unavailable
from dcnr.runtime.driver import keys


def test_two_first_commands_at_once_get_the_same_key(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "key"
    others: list[bytes] = []
    draw = os.urandom

    def slowly(size: int) -> bytes:
        monkeypatch.setattr(os, "urandom", draw)
        others.append(keys.open_key(path).key)
        return draw(size)

    monkeypatch.setattr(os, "urandom", slowly)
    assert [keys.open_key(path).key] == others == [keys.open_key(path).key]
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_system_without_hard_links_can_have_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_paths: Path) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "link", refuse)
    assert keys.open_key(tmp_path / "key").key == keys.open_key(tmp_path / "key").key


def test_api_keys_are_created_once_for_their_owner_alone(tmp_path: Path) -> None:
    file = tmp_path / "gateway" / "api-keys"
    (key,), made = keys.open_api_keys(file)
    assert (made, len(key) > 40, file.stat().st_mode & 0o777) == (True, True, 0o600)
    file.write_text(f"# of the laptop\n{key}\n\n second \n")
    assert keys.open_api_keys(file) == ((key, "second"), False)
    file.write_text("# none\n")
    with pytest.raises(Unavailable, match="has no API key"):
        keys.open_api_keys(file)
