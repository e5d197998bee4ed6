"""The pages' files use nothing that iOS 15.4 lacks. The browser tests also run without its missing functions."""

import pytest

from dcnr.gateway.static_files import STATIC
from tests.gateway.dashboard.oldest_safari import NEWER_SCRIPT, NEWER_STYLE


@pytest.mark.parametrize(("suffix", "newer"), [("js", NEWER_SCRIPT), ("css", NEWER_STYLE)], ids=["scripts", "styles"])
def test_no_file_uses_a_newer_feature(suffix, newer):
    # uPlot only keeps the operators' legends from being selected.
    paths = [path for path in STATIC.rglob(f"*.{suffix}") if path.name != "uplot.css" and path.parent.name != "catalog"]
    assert paths
    assert {path.name: found for path in paths if (found := newer.findall(path.read_text("utf-8")))} == {}


@pytest.mark.parametrize(
    "source",
    ["AbortSignal.timeout(1)", "rows.toSorted()", "/(?<=a)b/", "Object.groupBy(rows)", "const page = await load();"],
)
def test_a_newer_script_is_found(source):
    assert NEWER_SCRIPT.search(source)


@pytest.mark.parametrize("source", ["color: color-mix(in srgb, red, blue)", "a { & b {} }", "{ user-select: all }"])
def test_a_newer_style_is_found(source):
    assert NEWER_STYLE.search(source)
