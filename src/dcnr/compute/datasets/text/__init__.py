"""Text datasets: tokenized documents, separated by an end-of-text token. Tokenization is lossless unless the caller accepts otherwise."""

from dcnr.compute.datasets.text.documents import has_text
from dcnr.compute.datasets.text.files import data_files, default_name, python_corpus
from dcnr.compute.datasets.text.prepare import check_options, prepare_text
from dcnr.compute.datasets.text.tokenizer import Tokenizer, byte_tokenizer, load_tokenizer, train_tokenizer

__all__ = [
    "Tokenizer",
    "byte_tokenizer",
    "check_options",
    "data_files",
    "default_name",
    "has_text",
    "load_tokenizer",
    "prepare_text",
    "python_corpus",
    "train_tokenizer",
]
