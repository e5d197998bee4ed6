"""Folders of texts in which some files are no text."""

from __future__ import annotations

import gzip
import subprocess
from pathlib import Path

import pytest

from dcnr.client.ports import Prepared, ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.errors import InvalidData, UsageError

PHOTO = b"\xff\xd8\xff\xe0\0\x10JFIF\0" + bytes(range(256)) * 9
LETTER = "Grüße aus Köln, das Wetter ist schön.\n" * 20
DAMAGED = LETTER.encode() + b"\xff\n" * 9
SAVED = "If the text is in an older encoding, save it as UTF-8: `iconv -f WINDOWS-1252 -t UTF-8 OLD > NEW`"


def prepare(source: Path, **how: object) -> Prepared:
    return TOOLKIT.prepare(source, ReadOptions(tokenizer="bytes", name="a", **how), lambda *_: None)  # type: ignore[arg-type]


def write(folder: Path, **files: bytes) -> Path:
    """Files by their names, in which ``_`` stands for a dot."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, data in files.items():
        (folder / name.replace("_", ".")).write_bytes(data)
    return folder


def good(number: int) -> bytes:
    return f"Chapter {number} is a text. ".encode() * 20


def test_all_are_named_at_once_or_left_out(tmp_path: Path) -> None:
    clean = write(tmp_path / "clean", a_txt=good(1), f_txt=good(2))
    folder = write(
        tmp_path / "mixed",
        a_txt=good(1),
        b_jpg=PHOTO,
        c_txt=DAMAGED,
        d_txt=DAMAGED * 2,
        e_gz=gzip.compress(good(3))[:-9],
        f_txt=good(2),
    )
    with pytest.raises(InvalidData) as caught:
        prepare(folder)
    first, *reasons, convert, option = str(caught.value).splitlines()
    assert first == "4 of 6 files cannot be read as text:"
    assert [reason.partition(": ")[0] for reason in reasons] == [
        f"  {folder / name}" for name in ("b.jpg", "c.txt", "d.txt", "e.gz")
    ]
    assert "another kind of file, or damaged" in reasons[0]
    assert "9 invalid sequences" in reasons[1]
    assert "may be incomplete" in reasons[3]
    assert convert.startswith(SAVED)
    assert "--invalid-utf8" not in str(caught.value), "it would make garbage of the photo"
    assert option == "--skip-unreadable leaves out what cannot be read"
    found = prepare(folder, skip_unreadable=True)
    assert found.manifest == prepare(clean).manifest
    assert found.understood["left out"] == "b.jpg, c.txt, d.txt, e.gz (cannot be read as text)"
    assert "left out" not in prepare(clean, skip_unreadable=True).understood
    replaced = prepare(folder, skip_unreadable=True, invalid_utf8="replace")
    assert replaced.understood["left out"] == "b.jpg, e.gz (cannot be read as text)"
    for name in ("b.jpg", "e.gz"):
        (folder / name).unlink()
    with pytest.raises(InvalidData, match=r"2 of 4 files .*(\n.*)+--invalid-utf8 replace"):
        prepare(folder)


def test_the_command_of_the_message_keeps_text_in_an_older_encoding(tmp_path: Path) -> None:
    (tmp_path / "OLD").write_bytes("„Spaß“ für".encode("cp1252")[1:])  # Half of it is valid UTF-8.
    with pytest.raises(InvalidData) as caught:
        prepare(tmp_path / "OLD")
    assert "--skip-unreadable" not in str(caught.value), "nothing would remain"
    subprocess.run(str(caught.value).split("`")[1], shell=True, check=True, cwd=tmp_path)
    assert (tmp_path / "NEW").read_text(encoding="utf-8") == "Spaß“ für"


def test_one_among_others_has_its_own_message(tmp_path: Path) -> None:
    folder = write(tmp_path, a_txt=good(1), b_jpg=PHOTO)
    with pytest.raises(InvalidData, match=r"^\S*b\.jpg: .* or damaged\. --skip-unreadable leaves out") as caught:
        prepare(folder)
    assert "\n" not in str(caught.value)


def test_long_lists_are_shortened(tmp_path: Path) -> None:
    folder = write(tmp_path, z_txt=good(1), **{f"{number:02}_png": PHOTO for number in range(25)})
    with pytest.raises(InvalidData, match=r"25 of 26 files cannot be read") as caught:
        prepare(folder)
    assert str(caught.value).count(".png: ") == 10
    assert "and 15 other files" in str(caught.value)
    assert "09.png and 15 other files" in prepare(folder, skip_unreadable=True).understood["left out"]


def test_all_splits_are_searched(tmp_path: Path) -> None:
    clean, folder = tmp_path / "clean", tmp_path / "mixed"
    for number, split in enumerate(("train", "test")):
        write(clean / split, a_txt=good(number))
        write(folder / split, a_txt=good(number), b_txt=DAMAGED + bytes([number]))
    with pytest.raises(InvalidData, match=r"2 of 4 files .*\n.*train/b\.txt: .*\n.*test/b\.txt: "):
        prepare(folder)
    found = prepare(folder, skip_unreadable=True)
    assert found.manifest == prepare(clean).manifest
    assert found.understood["left out"].count("b.txt") == 2


def test_something_must_remain(tmp_path: Path) -> None:
    folder = write(tmp_path, a_jpg=PHOTO, b_jpg=PHOTO)
    for skip in (True, False):
        with pytest.raises(InvalidData, match="2 of 2 files cannot be read as text") as caught:
            prepare(folder, skip_unreadable=skip)
        assert "--skip-unreadable" not in str(caught.value)


def test_a_table_is_read_completely_or_not_at_all(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="skip_unreadable applies to text, not to tables"):
        prepare(write(tmp_path, a_csv=b"x\n1\n2\n"), skip_unreadable=True)
