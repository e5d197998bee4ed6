"""Makes files of documents for tests: good, damaged and endless ones."""

import io
import zipfile

import docx


def pdf(*pages, objects=(), resources="", catalog="", trailer="", page="", font=""):
    """A PDF whose pages have these content streams. Further ``objects`` are numbered from 4, and the pages' follow."""
    first = 4 + len(objects)
    kids = " ".join(f"{first + 2 * n} 0 R" for n in range(len(pages)))
    bodies = [
        f"<</Type/Catalog/Pages 2 0 R{catalog}>>",
        f"<</Type/Pages/Kids[{kids}]/Count {len(pages)}/MediaBox[0 0 595 842]/Resources<</Font<</F 3 0 R>>{resources}>>>>",
        f"<</Type/Font/Subtype/Type1/BaseFont/Helvetica{font}>>",
        *objects,
    ]
    for n, content in enumerate(pages):
        bodies += [f"<</Type/Page/Parent 2 0 R/Contents {first + 2 * n + 1} 0 R{page}>>", stream(content)]
    text, table = "%PDF-1.4\n", ""
    for number, body in enumerate(bodies, 1):
        table += f"{len(text):010} 00000 n \n"
        text += f"{number} 0 obj\n{body}\nendobj\n"
    size = len(bodies) + 1
    end = f"trailer<</Size {size}/Root 1 0 R{trailer}>>\nstartxref\n{len(text)}\n%%EOF"
    return f"{text}xref\n0 {size}\n0000000000 65535 f \n{table}{end}".encode()


def stream(content, fields=""):
    return f"<<{fields}/Length {len(content)}>>\nstream\n{content}\nendstream"


def lines(*texts, size=11, top=780):
    """A content stream with one line for each text."""
    return "".join(f"BT /F {size} Tf 60 {top - 14 * n} Td ({text}) Tj ET\n" for n, text in enumerate(texts))


def endless_pdf():
    """Each of 30 forms draws the next one ten times."""
    form = "/Subtype/Form/BBox[0 0 9 9]/Resources<</XObject<</X {} 0 R>>>>"
    forms = [stream("/X Do " * 10 * (n < 29), form.format(5 + n)) for n in range(30)]
    return pdf("/X Do", objects=forms, resources="/XObject<</X 4 0 R>>")


def encrypted_pdf():
    """No empty password opens it."""
    handler = f"<</Filter/Standard/V 1/R 2/P -4/O<{'ab' * 32}>/U<{'cd' * 32}>>>"
    return pdf(lines("Secret"), objects=[handler], trailer="/Encrypt 4 0 R/ID[<01><01>]")


def scan():
    return pdf("0 0 100 100 re f")


def saved(document):
    document.save(file := io.BytesIO())
    return file.getvalue()


def zip_bomb():
    """A DOCX of about 1 MB whose text unpacks to 257 MiB."""
    source, file = zipfile.ZipFile(io.BytesIO(saved(docx.Document()))), io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        for name in source.namelist():
            with archive.open(name, "w") as part:
                part.writelines([b" " * 2**20] * 257 if name == "word/document.xml" else [source.read(name)])
    return file.getvalue()
