"""Finds markers in bytes, as text and as tokens in every form in which DCNR sends or stores them."""

import json
from contextlib import suppress

import numpy as np
from google.protobuf.internal.encoder import _VarintBytes

from tests.small_gpt2 import tokenizer

TEXTS = {
    "question": "qzquestionzq",
    "document": "qzdocumentzq",
    "example": "qzexamplezq",
    "withdrawn": "qzwithdrawnzq",
    "erased": "qzerasedzq",
}


def forms_of(text):
    tokens = tokenizer().encode(text).ids
    arrays = [np.array(tokens, dtype).tobytes() for dtype in ("<u2", "<i4", "<i8")]
    lists = [json.dumps(tokens, separators=(separator, ":"))[1:-1].encode() for separator in (",", ", ")]
    return [text.encode(), b"".join(map(_VarintBytes, tokens)), *arrays, *lists]


class Markers:
    def __init__(self):
        self.forms = {name: forms_of(text) for name, text in TEXTS.items()}

    def in_bytes(self, data):
        """Returns the names of the markers that occur."""
        return {name for name, forms in self.forms.items() if any(form in data for form in forms)}

    def in_folder(self, folder):
        found = set()
        for path in folder.rglob("*"):
            with suppress(OSError):  # It is a folder or a socket, or was just deleted.
                found |= self.in_bytes(path.read_bytes())
        return found
