"""Opens the zip archives of office formats, and refuses encrypted ones and zip bombs."""

from __future__ import annotations

import io
from zipfile import ZipFile

from dcnr.errors import InvalidData

UNPACKED_BYTES = 256 << 20
"""Size limit of an unpacked file, against zip bombs."""
_OLE_SIGNATURE = b"\xd0\xcf\x11\xe0"
"""First bytes of an OLE compound file, the container of Microsoft Office's old formats and of its encrypted files."""
_OPEN_DOCUMENT_MANIFEST = "META-INF/manifest.xml"


def open_archive(data: bytes, format_name: str) -> ZipFile:
    """Returns the archive of a file in a format such as "DOCX". Raises :class:`InvalidData`."""
    if data.startswith(_OLE_SIGNATURE):
        raise InvalidData(
            f"it is encrypted, or in an old Office format: save it as {format_name} without a password",
            reason_code="file_encrypted",
        )
    archive = ZipFile(io.BytesIO(data))
    if sum(one.file_size for one in archive.infolist()) > UNPACKED_BYTES:
        raise InvalidData(f"it unpacks to more than {UNPACKED_BYTES >> 20} MiB", reason_code="too_large")
    if _OPEN_DOCUMENT_MANIFEST in archive.namelist() and b":encryption-data" in archive.read(_OPEN_DOCUMENT_MANIFEST):
        raise InvalidData(f"it is encrypted: save it as {format_name} without a password", reason_code="file_encrypted")
    return archive
