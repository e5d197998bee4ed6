"""Reads PDF files with PDFium.

A PDF has only positioned glyphs and shapes. ``graphics``, ``words`` and ``annotations`` read what a page shows, ``lines`` and ``bidi``
order it, ``contents`` finds its tables, and ``reading`` makes paragraphs and headings of the rest.
"""

from dcnr.documents.readers.pdf.reading import read_pdf

__all__ = ["read_pdf"]
