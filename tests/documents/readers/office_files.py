"""Makes minimal DOCX and OpenDocument files from XML."""

import io
import zipfile

TRANSITIONAL = (
    "http://schemas.openxmlformats.org/wordprocessingml/2006/main",
    "http://schemas.openxmlformats.org/officeDocument/2006/relationships",
)
STRICT = "http://purl.oclc.org/ooxml/wordprocessingml/main", "http://purl.oclc.org/ooxml/officeDocument/relationships"
PACKAGE = "http://schemas.openxmlformats.org/package/2006"


def zipped(parts):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        for name, content in parts.items():
            archive.writestr(name, content)
    return file.getvalue()


def word(body, namespaces=TRANSITIONAL, **parts):
    """A DOCX with further parts such as ``styles``. Their names are also their ids."""
    main, relations = namespaces
    declared = f'xmlns="{main}" xmlns:w="{main}" xmlns:r="{relations}"'

    def related(targets):
        entries = (f'<Relationship Id="{k}" Type="{relations}/{k}" Target="{v}.xml"/>' for k, v in targets.items())
        return f'<Relationships xmlns="{PACKAGE}/relationships">{"".join(entries)}</Relationships>'

    contents = parts | {"document": f"<body>{body}</body>"}
    files = {f"word/{name}.xml": f"<{name} {declared}>{xml}</{name}>" for name, xml in contents.items()}
    files["_rels/.rels"] = related({"officeDocument": "word/document"})
    files["word/_rels/document.xml.rels"] = related({name: name for name in parts})
    kind = "application/vnd.openxmlformats-officedocument.wordprocessingml.document.main+xml"
    override = f'<Override PartName="/word/document.xml" ContentType="{kind}"/>'
    return zipped(files | {"[Content_Types].xml": f'<Types xmlns="{PACKAGE}/content-types">{override}</Types>'})


def run(text, properties=""):
    return f'<r><rPr>{properties}</rPr><t xml:space="preserve">{text}</t></r>'


def line(text, properties=""):
    return f"<p><pPr>{properties}</pPr>{run(text)}</p>"


def open_document(body, styles="", kind="text", master=""):
    urn = "urn:oasis:names:tc:opendocument:xmlns"
    declared = " ".join(f'xmlns:{one}="{urn}:{one}:1.0"' for one in ("office", "text", "table", "style", "form"))
    declared += f' xmlns="{urn}:text:1.0" xmlns:draw="{urn}:drawing:1.0"'
    parts = {
        "content": f"<office:body><office:{kind}>{body}</office:{kind}></office:body>",
        "styles": f"<office:styles>{styles}</office:styles><office:master-styles>{master}</office:master-styles>",
    }
    files = {f"{k}.xml": f"<office:document-{k} {declared}>{xml}</office:document-{k}>" for k, xml in parts.items()}
    return zipped({"mimetype": f"application/vnd.oasis.opendocument.{kind}"} | files)


def text_style(name, properties="", parent=""):
    names = f'style:name="{name}" style:family="text" style:parent-style-name="{parent}"'
    return f"<style:style {names}><style:text-properties {properties}/></style:style>"
