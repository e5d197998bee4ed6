"""In every format, the passages of a seeded document say what a reader sees."""

import os
import subprocess

import pytest

from dcnr.documents.content.passages import DocumentText
from dcnr.documents.readers.extraction import extract
from dcnr.documents.readers.reader import FORMATS
from tests.documents.readers.random_documents import WRITERS, as_docx, random_document
from tests.fonts import font_variables
from tests.llama_cpp import program

SEEDS = range(int(os.environ.get("DOCUMENT_SEEDS", "8")))


def check(seed, extension, data):
    document = random_document(seed)
    passages = DocumentText.from_bytes(extract(f"a{extension}", data)[1]).passages
    texts = [f"{one.title}\n{one.heading}\n{one.text}" for one in passages]
    whole = "\n".join(texts)
    assert "void" not in whole, seed
    for sentence in (document.sentence(), *document.numbered()):
        assert sentence in whole, (seed, whole)
    names, *rows = document.rows
    for row in rows:
        line = " | ".join(f"{name}: {value}" for name, value in zip(names, row, strict=True) if value)
        with_row = [text for text in texts if line in text.splitlines()]
        assert len(with_row) == 1, (seed, line, whole)
        assert document.caption in with_row[0], (seed, whole)


def test_every_format_has_a_writer():
    assert {FORMATS[one] for one in WRITERS} == set(FORMATS.values())


@pytest.mark.trial
@pytest.mark.parametrize("extension", WRITERS)
def test_passages_say_what_a_reader_sees(extension):
    for seed in SEEDS:
        check(seed, extension, WRITERS[extension](random_document(seed)))


@pytest.mark.trial
@pytest.mark.parametrize("target", ["odt", "docx", "pdf"])
def test_they_say_the_same_after_libreoffice_has_saved_the_file(tmp_path, target):
    for seed in SEEDS:
        (tmp_path / f"{seed}.docx").write_bytes(as_docx(random_document(seed)))
    command = [program("soffice"), f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}", "--headless"]
    command += ["--convert-to", target, "--outdir", "saved", *(f"{seed}.docx" for seed in SEEDS)]
    subprocess.run(command, cwd=tmp_path, env=os.environ | font_variables(tmp_path), check=True, capture_output=True)
    for seed in SEEDS:
        check(seed, f".{target}", (tmp_path / "saved" / f"{seed}.{target}").read_bytes())
