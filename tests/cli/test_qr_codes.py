"""QR codes in the terminal."""

import sys

import pytest
import segno
from rich.text import Text

from dcnr.cli.show.invitations import print_qr_code

LINK = "https://chat.example.org/#join=" + "aB3" * 20
DARK_HALVES = {" ": (1, 1), "▀": (0, 1), "▄": (1, 0), "█": (0, 0)}
"""Whether the upper and the lower half of a character are dark, if it is white on black."""
WHITE_ON_BLACK = "\x1b[97;40m"


@pytest.mark.parametrize("columns", [20, 80])
def test_a_terminal_gets_all_modules_and_the_quiet_zone_in_fixed_colors(columns, capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", str(columns))
    monkeypatch.delenv("NO_COLOR", raising=False)
    print_qr_code(LINK)
    rows = []
    for line in capsys.readouterr().out.splitlines():
        assert line.startswith(WHITE_ON_BLACK)
        rows += zip(*(DARK_HALVES[character] for character in Text.from_ansi(line).plain), strict=True)
    # The number of rows is odd, so the last line is only half used.
    assert rows[:-1] == list(segno.make_qr(LINK, error="l").matrix_iter(border=4))


def test_a_script_gets_no_qr_code(capsys):
    print_qr_code(LINK)
    assert capsys.readouterr().out == ""
