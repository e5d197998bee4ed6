"""Reads what lies on top of a page: form fields, typed text and strike-out marks."""

from __future__ import annotations

import ctypes
from collections.abc import Callable
from typing import Any

import pypdfium2
from pypdfium2 import raw

from dcnr.documents.readers.pdf.layout import Box
from dcnr.documents.readers.typography import TICKED, UNTICKED

_HIDDEN = raw.FPDF_ANNOT_FLAG_HIDDEN | raw.FPDF_ANNOT_FLAG_NOVIEW
_PASSWORD = 1 << 13


def read_annotations(page: pypdfium2.PdfPage, upright: pypdfium2.PdfMatrix) -> tuple[list[tuple[Box, str]], list[Box]]:
    """Returns the texts that annotations show, and the areas that they strike."""
    texts, struck = [], []
    for number in range(raw.FPDFPage_GetAnnotCount(page)):
        annotation, rectangle = raw.FPDFPage_GetAnnot(page, number), raw.FS_RECTF()
        raw.FPDFAnnot_GetRect(annotation, rectangle)
        box = Box(*upright.on_rect(rectangle.left, rectangle.bottom, rectangle.right, rectangle.top))
        kind = None if raw.FPDFAnnot_GetFlags(annotation) & _HIDDEN else raw.FPDFAnnot_GetSubtype(annotation)
        if kind == raw.FPDF_ANNOT_STRIKEOUT:
            struck += [Box(*upright.on_rect(*one)) for one in _marked(annotation)] or [box]
        elif kind == raw.FPDF_ANNOT_FREETEXT:
            texts.append((box, _string(raw.FPDFAnnot_GetStringValue, annotation, b"Contents")))
        elif kind == raw.FPDF_ANNOT_WIDGET and page.formenv:
            texts.append((box, _field(page.formenv, annotation)))
        raw.FPDFPage_CloseAnnot(annotation)
    return [(box, text) for box, text in texts if text], struck


def _marked(annotation: Any) -> list[Box]:
    boxes, quad = [], raw.FS_QUADPOINTSF()
    for number in range(raw.FPDFAnnot_CountAttachmentPoints(annotation)):
        raw.FPDFAnnot_GetAttachmentPoints(annotation, number, quad)
        xs, ys = (quad.x1, quad.x2, quad.x3, quad.x4), (quad.y1, quad.y2, quad.y3, quad.y4)
        boxes.append(Box(min(xs), min(ys), max(xs), max(ys)))
    return boxes


def _field(form: pypdfium2.PdfFormEnv, widget: Any) -> str:
    kind = raw.FPDFAnnot_GetFormFieldType(form, widget)
    if kind in (raw.FPDF_FORMFIELD_CHECKBOX, raw.FPDF_FORMFIELD_RADIOBUTTON):
        return UNTICKED if _string(raw.FPDFAnnot_GetStringValue, widget, b"AS") in ("", "Off") else TICKED
    if kind == raw.FPDF_FORMFIELD_PUSHBUTTON or raw.FPDFAnnot_GetFormFieldFlags(form, widget) & _PASSWORD:
        return ""
    chosen = [
        _string(raw.FPDFAnnot_GetOptionLabel, form, widget, option)
        for option in range(raw.FPDFAnnot_GetOptionCount(form, widget))
        if raw.FPDFAnnot_IsOptionSelected(form, widget, option)
    ]
    return ", ".join(chosen) or _string(raw.FPDFAnnot_GetFormFieldValue, form, widget)


def _string(function: Callable[..., int], *arguments: Any) -> str:
    size_bytes = function(*arguments, None, 0)
    buffer = (ctypes.c_ushort * (size_bytes // 2))()
    function(*arguments, buffer, size_bytes)
    return " ".join(bytes(buffer).decode("utf-16-le", "ignore").rstrip("\0").split())
