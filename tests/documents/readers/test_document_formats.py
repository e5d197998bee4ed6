"""The same document in each format, with DOCX and PDF from LibreOffice."""

import os
import subprocess
from dataclasses import replace

import pytest
from markdown_it import MarkdownIt

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.extraction import extract
from tests.fonts import SANS, SERIF, font_variables
from tests.llama_cpp import program

pytestmark = pytest.mark.trial


FAMILIES = (*SANS, *SERIF)
TOPICS = ("boats", "oars", "keys", "guests", "trailers", "regattas")


def paragraph(topic, number, sentences):
    return " ".join(
        f"Rule {number}{chr(97 + n)} says that the well-kept {topic} are checked by a member of the committee every {n + 2} weeks."
        for n in range(sentences)
    )


def rules():
    text = "# Rules of the rowing club\n\n"
    for index, topic in enumerate(TOPICS):
        text += f"## About {topic}\n\n" + "".join(f"{paragraph(topic, n, 2 + 3 * n + index)}\n\n" for n in range(3))
    text += "### Winter\n\nThe *heating* of the boathouse stays at eight degrees.\n\n- Close the doors\n- Drain the taps\n\n"
    return text + "## Лодки\n\nЛодки хранятся в сарае за старой мельницей до самой весны.\n"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    """The rules as Markdown, HTML and DOCX, and as a PDF in each font, which breaks lines and pages elsewhere."""
    folder = tmp_path_factory.mktemp("formats")
    page = f'<!DOCTYPE html><meta charset="utf-8">{MarkdownIt().render(rules())}'
    (folder / "rules.md").write_text(rules())
    (folder / "rules.html").write_text(page)
    for family in FAMILIES:
        style = f'<style>p, h1, h2, h3 {{ font-family: "{family}" }}</style>'
        (folder / f"{family}.html").write_text(page.replace("<h1>", f"{style}<h1>"))
    command = [program("soffice"), f"-env:UserInstallation={(folder / 'profile').as_uri()}", "--headless"]
    environment = os.environ | font_variables(folder)
    for target, names in {"docx:MS Word 2007 XML": ["rules"], "pdf:writer_pdf_Export": FAMILIES}.items():
        options = ["--infilter=HTML (StarWriter)", "--convert-to", target, *(f"{name}.html" for name in names)]
        subprocess.run([*command, *options], cwd=folder, env=environment, check=True, capture_output=True)
    return folder


def passages(file):
    return DocumentText.from_bytes(extract(file.name, file.read_bytes())[1]).passages


def without_pages(file):
    return [replace(one, page=0) for one in passages(file)]


def test_markdown_html_and_docx_give_the_same_passages(folder):
    expected = passages(folder / "rules.md")
    assert len(expected) > 2 * len(TOPICS)
    assert passages(folder / "rules.html") == passages(folder / "rules.docx") == expected


@pytest.mark.parametrize("family", FAMILIES)
def test_a_pdf_gives_these_passages_in_every_font(folder, family):
    file = folder / f"{family}.pdf"
    assert f"+{family.replace(' ', '')}".encode() in file.read_bytes(), "LibreOffice has taken another font"
    assert without_pages(file) == without_pages(folder / "rules.md")
    pages = [one.page for one in passages(file)]
    assert pages == sorted(pages)
    assert pages[0] == 1 < pages[-1]
