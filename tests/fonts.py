"""The fonts that Chromium and LibreOffice get in tests, so that layouts do not depend on what else a machine has installed."""

from pathlib import Path

import pytest

SANS = ("DejaVu Sans", "Noto Sans", "Liberation Sans", "Carlito")
"""Families whose widths differ much. The last two have the metrics of Arial and Calibri."""
SERIF = ("DejaVu Serif", "Noto Serif", "Liberation Serif")
_GENERIC = {"serif": SERIF[0], "monospace": "DejaVu Sans Mono"}
"""The families behind generic names. Every other name gets the first of :data:`SANS`."""
_STYLES = ("", "-Regular", "-Bold")
_PACKAGES = "fonts-dejavu-core fonts-noto-core fonts-liberation fonts-crosextra-carlito"


def font_variables(folder):
    """Writes a configuration of fontconfig with only these families into ``folder``, and returns the variable that selects it."""
    installed = {file.stem: file for file in Path("/usr/share/fonts").rglob("*.ttf")}
    (fonts := folder / "fonts").mkdir()
    for family in {*SANS, *SERIF, *_GENERIC.values()}:
        names = [family.replace(" ", "") + style for style in _STYLES]
        files = [installed[name] for name in names if name in installed]
        if not files:
            pytest.skip(f"needs the fonts of {_PACKAGES}")
        for file in files:
            (fonts / file.name).symlink_to(file)
    aliases = "".join(
        f"<alias><family>{generic}</family><prefer><family>{family}</family></prefer></alias>"
        for generic, family in _GENERIC.items()
    )
    default = f'<match><edit name="family" mode="append_last"><string>{SANS[0]}</string></edit></match>'
    configuration = folder / "fonts.conf"
    configuration.write_text(
        f"<fontconfig><dir>{fonts}</dir><cachedir>{folder / 'font-cache'}</cachedir>{aliases}{default}</fontconfig>"
    )
    return {"FONTCONFIG_FILE": str(configuration)}
