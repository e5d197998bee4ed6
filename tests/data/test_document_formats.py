"""The same document in each format, with DOCX and PDF from LibreOffice."""

import subprocess

from markdown_it import MarkdownIt

from dcnr.data.documents.extraction import extract
from dcnr.people.documents import DocumentText
from tests.llama_cpp import program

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


def test_markdown_html_docx_and_pdf_give_the_same_passages(tmp_path):
    (tmp_path / "rules.md").write_text(rules())
    (tmp_path / "rules.html").write_text(f'<!DOCTYPE html><meta charset="utf-8">{MarkdownIt().render(rules())}')
    for target in ("docx:MS Word 2007 XML", "pdf:writer_pdf_Export"):
        command = [program("soffice"), f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}", "--headless"]
        options = ["--infilter=HTML (StarWriter)", "--convert-to", target, "rules.html"]
        subprocess.run([*command, *options], cwd=tmp_path, check=True, capture_output=True)
    documents = {
        file.suffix: DocumentText.from_bytes(extract(file.name, file.read_bytes())[1])
        for file in tmp_path.glob("rules.*")
    }
    passages = {suffix: [(one.title, one.heading, one.text) for one in it.passages] for suffix, it in documents.items()}
    assert len(passages[".md"]) > 2 * len(TOPICS)
    for suffix in (".html", ".docx", ".pdf"):
        assert passages[suffix] == passages[".md"], suffix
    pages = [one.page for one in documents[".pdf"].passages]
    assert pages == sorted(pages)
    assert pages[0] == 1 < pages[-1]
