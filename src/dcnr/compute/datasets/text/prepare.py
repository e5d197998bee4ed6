"""Prepares text: reads it twice, trains or loads a tokenizer, and writes the tokens of both splits."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.preparation import PreparedDataset, check_split
from dcnr.compute.datasets.text.documents import Chunk, Corpus, Unreadable
from dcnr.compute.datasets.text.encoding import encode
from dcnr.compute.datasets.text.files import data_files, default_name
from dcnr.compute.datasets.text.splitting import CorpusScan, HoldOut, hashed, survey
from dcnr.compute.datasets.text.token_files import SHARD_TOKENS, StoredObjects, TokenFile
from dcnr.compute.datasets.text.tokenizer import (
    BYTE_TOKENS,
    Tokenizer,
    Unsuitable,
    byte_tokenizer,
    load_tokenizer,
    train_tokenizer,
)
from dcnr.compute.datasets.text.unreadable import all_unreadable, readable
from dcnr.compute.inference.special_tokens import document_separator
from dcnr.errors import InvalidData, UsageError
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import VALIDATION_SPLIT, Column, Manifest, Split, TokenizerRef, listed, tokenizer_key

TRAINING_BYTES = 2_000_000
TRAINING_BYTES_PER_TOKEN = 500
"""Bytes of the tokenizer's training sample per vocabulary entry, ``TRAINING_BYTES`` at least. More text changes few merges."""
TRAINING_BYTES_MOST = 32_000_000
"""Upper limit for the tokenizer's training sample, which is held in memory."""
VALIDATION_TOKENS_MIN = 128
"""Minimum validation tokens from the end of a single-document corpus, capped at a quarter. With fewer than twice this, none are."""
TOKENS_MOST = LIMITS.control_bytes // 100 * SHARD_TOKENS
"""Maximum tokens of a dataset: its manifest takes 100 bytes per shard, and must fit into one message."""
BYTES_PER_TOKEN = 4
"""Estimated bytes of text per BPE token."""

Progress = Callable[[str, int, int], None]
"""Progress callback: (activity, bytes done, total bytes or 0 if unknown). It may raise to cancel the work."""


def prepare_text(
    paths: str | Path | Sequence[str | Path],
    *,
    tokenizer: str = "bpe:1024",
    tokenizer_data: bytes = b"",
    generation: Mapping[str, Any] | None = None,
    name: str = "",
    split: float = VALIDATION_SPLIT,
    context: int = 1,
    invalid_utf8: str = "refuse",
    files: Sequence[Path] | None = None,
    text_field: str = "",
    lossy: bool = False,
    skip_unreadable: bool = False,
    others: Sequence[Path] = (),
    dask: str = "",
    progress: Progress | None = None,
    hashes: MutableSequence[int] | None = None,
) -> PreparedDataset:
    """Read, tokenize and split text. ``paths`` are files, folders (recursively) or globs; ``files`` is their expansion, if known.

    ``tokenizer``: ``bpe:N``, ``bytes`` or the path of a ``tokenizer.json``; only a label if that file's content is given as
    ``tokenizer_data``. ``generation``: generation settings of the release with that tokenizer. ``split``: share of held-out text.
    ``context``: tokens per sequence; shorter text is refused. ``invalid_utf8``: ``refuse``, or ``replace`` by U+FFFD. ``text_field``: the
    text field of JSON Lines and parquet files, by default ``text``. ``lossy``: accept a tokenizer that changes the text.
    ``skip_unreadable``: leave out damaged and non-text files; otherwise the error names all of them, also among ``others``, which the
    caller reads later. ``dask``: the address of a Dask scheduler whose workers encode the text, with the same result. ``hashes``
    gets a hash of each document.

    Raises :class:`InvalidData` with the file's name and the reason, and :class:`UsageError` for invalid options.
    """
    check_split(split)
    _check_treatment(invalid_utf8)
    given = [paths] if isinstance(paths, str | Path) else list(paths)
    files = data_files(given) if files is None else files
    described = str(given[0]) if len(given) == 1 else f"{len(files)} files"
    report = progress or (lambda *_: None)
    vocab = 0 if tokenizer_data else _trained_size(tokenizer)
    encoder = load_tokenizer(tokenizer_data) if tokenizer_data else None if vocab else _given(tokenizer)
    corpus, left_out = Corpus(files, text_field, invalid_utf8), ""
    if skip_unreadable:
        corpus, left_out = readable(corpus, lambda done: report("checking the files", done, 0))
    stored_bytes = sum(path.stat().st_size for path in corpus.files)
    _check_size(described, stored_bytes, encoder)
    sample_bytes = min(max(TRAINING_BYTES, TRAINING_BYTES_PER_TOKEN * vocab), TRAINING_BYTES_MOST) if vocab else 0
    try:
        pieces = corpus.pieces() if hashes is None else hashed(corpus.pieces(), hashes)
        scan = survey(pieces, sample_bytes, lambda: report("reading", corpus.read_bytes, stored_bytes))
    except Unreadable as error:
        raise all_unreadable(error, corpus, others, lambda done: report("checking the other files", done, 0)) from error
    if not scan.documents:
        raise InvalidData(f"{described}: found no text: every document is empty")
    _check_size(described, scan.text_bytes, encoder)
    replaced = corpus.replaced
    if encoder is None:
        report("training the tokenizer", 0, 0)
        encoder = train_tokenizer(_stoppable(scan.sample, report), vocab)
    scan.sample.clear()
    column = Column(name="tokens", dtype=encoder.dtype, shape=())
    sides = TokenFile(column), TokenFile(column)
    division = scan.divide(split)
    separator = document_separator(generation or {}, encoder.added, encoder.separator)
    try:
        changed = _write(corpus, scan, division, encoder, separator, lossy, dask, sides, report)
    except Unsuitable as error:
        raise InvalidData(f"tokenizer {tokenizer}: {error}") from error
    train, validation = sides
    tokens = train.count + validation.count
    if tokens < context + 1:
        raise InvalidData(
            f"{described}: too short: found {tokens} tokens, expected at least one sequence of {context} tokens and the target after it"
        )
    objects = StoredObjects()
    if scan.documents == 1:
        # The end of a single document is held out.
        least = min(VALIDATION_TOKENS_MIN, tokens // 4)
        held = max(round(tokens * split), least) if split and tokens >= 2 * VALIDATION_TOKENS_MIN else 0
        counts = tokens - held, held
        shards = objects.add_shards(train, 0, counts[0]), objects.add_shards(train, counts[0], tokens)
    else:
        counts = train.count, validation.count
        shards = objects.add_shards(train, 0, train.count), objects.add_shards(validation, 0, validation.count)
    if counts[0] < context + 1:
        raise InvalidData(
            f"{described}: too short: {counts[0]} of {tokens} tokens are left for training at split {split}, "
            f"and one sequence needs {context + 1}"
        )
    # Another version of the library may write the same tokenizer in another way.
    data = tokenizer_data or encoder.to_json()
    reference = TokenizerRef(
        kind=tokenizer if tokenizer == "bytes" or vocab else "file",
        sha256=sha256_of(data),
        vocab=encoder.vocab,
    )
    objects.add(tokenizer_key(reference.sha256), data)
    splits = [Split(count=count, shards=(side,)) for count, side in zip(counts, shards, strict=True)]
    manifest = Manifest(
        name=name or default_name(given[0]),
        kind="text",
        stored=(column,),
        train=splits[0],
        validation=splits[1],
        tokenizer=reference,
        text_sha256=scan.sha256,
        source_bytes=scan.text_bytes,
        replaced=replaced,
    )
    understood = {
        "kind": corpus.kind,
        "documents": f"{scan.documents:,}, {scan.text_bytes:,} bytes",
        "tokens": f"{tokens:,}",
        "tokenizer": f"{tokenizer}, {encoder.vocab:,} tokens",
        "split": f"{counts[0]:,} tokens for training, {counts[1]:,} for validation"
        + (", the end of the largest document" if division.cut >= 0 else ""),
    }
    if left_out:
        understood["left out"] = left_out
    if corpus.guesses:
        understood["read as"] = listed(corpus.guesses)
    if changed:
        understood["lossy"] = f"{changed:,} parts of documents differ from their text"
    if corpus.looks_like:
        understood["looks like"] = corpus.looks_like
    understood["begins with"] = repr(scan.beginning)
    return PreparedDataset(id=manifest.id, manifest=manifest.to_bytes(), objects=objects, understood=understood)


def _stoppable(sample: Iterable[str], report: Progress) -> Iterator[str]:
    for text in sample:
        report("training the tokenizer", 0, 0)
        yield text


def check_options(tokenizer: str, invalid_utf8: str) -> None:
    """Validate a text dataset's tokenizer and UTF-8 options early, without reading any text."""
    _check_treatment(invalid_utf8)
    if not _trained_size(tokenizer):
        _given(tokenizer)


def _check_treatment(invalid_utf8: str) -> None:
    if invalid_utf8 not in ("refuse", "replace"):
        raise UsageError(f"invalid UTF-8: found {invalid_utf8!r}, expected refuse or replace")


def _trained_size(kind: str) -> int:
    """Returns N for the tokenizer ``bpe:N``, which is trained on the text; 0 for other tokenizers."""
    if not kind.startswith("bpe:"):
        return 0
    size = kind.removeprefix("bpe:")
    if not (size.isascii() and size.isdigit() and BYTE_TOKENS <= int(size) <= 1 << 20):
        raise UsageError(
            f"tokenizer {kind}: found {size!r}, expected a number of tokens from {BYTE_TOKENS} (one for each byte) to {1 << 20}"
        )
    return int(size)


def _given(kind: str) -> Tokenizer:
    if kind == "bytes":
        return byte_tokenizer()
    try:
        return load_tokenizer(Path(os.path.expanduser(kind)).read_bytes())
    except OSError as error:
        raise UsageError(
            f"tokenizer {kind}: neither bpe:N nor bytes nor a readable tokenizer.json: {error.strerror or error}"
        ) from error
    except InvalidData as error:
        raise InvalidData(f"tokenizer {kind}: {error}") from error


def _check_size(described: str, size: int, encoder: Tokenizer | None) -> None:
    """Raises :class:`InvalidData` if ``size`` bytes of text are too many for a dataset, or for the temporary files."""
    tokens = size if encoder is not None and encoder.is_bytes else size // BYTES_PER_TOKEN
    if tokens > TOKENS_MOST:
        raise InvalidData(
            f"{described}: {size / 1e9:,.0f} GB of text are about {tokens / 1e9:,.0f} billion tokens, and a dataset has at "
            f"most {TOKENS_MOST / 1e9:,.0f} billion: add it in parts"
        )
    needed = tokens * (2 if encoder is None or encoder.dtype == "uint16" else 4)
    folder = tempfile.gettempdir()
    if needed > (free := shutil.disk_usage(folder).free):
        raise InvalidData(
            f"{described}: its tokens need about {needed / 1e9:,.1f} GB in {folder}, which has {free / 1e9:,.1f} GB free: "
            "make space there, or name another folder with the environment variable TMPDIR"
        )


def _write(
    corpus: Corpus,
    scan: CorpusScan,
    division: HoldOut,
    encoder: Tokenizer,
    separator: int | None,
    lossy: bool,
    dask: str,
    sides: tuple[TokenFile, TokenFile],
    report: Progress,
) -> int:
    """Tokenize a corpus into the train and validation files, with BOS and ``separator``. Returns how many parts did not round-trip."""
    if separator is None and scan.documents > 1:
        raise Unsuitable(
            "has no token for the end of a text, nor one for the byte 0xFF, to put between documents: use another one"
        )
    between, prefix = np.array([separator or 0], dtype=encoder.dtype), np.array(encoder.prefix, dtype=encoder.dtype)
    next_splits: deque[int] = deque()
    """Splits (0 = train, 1 = validation) of the documents that were read but not yet written."""

    def record_splits(pieces: Iterable[Chunk]) -> Iterator[Chunk]:
        begins = True
        for (text, last), side in division.apply(pieces):
            if begins:
                next_splits.append(side)
            begins = last
            yield text, last

    begins = True
    changed = done = documents = 0
    side = sides[0]
    for encoded in encode(record_splits(corpus.pieces()), encoder, lossy, dask):
        start = 0
        for size, ends in encoded.parts:
            if begins:
                side = sides[next_splits.popleft()]
                # The end that was cut off is not another document.
                documents += division.cut < 0 or side is sides[0]
                if side.count:
                    side.write(between)
                side.write(prefix)
            side.write(encoded.tokens[start : start + size])
            start += size
            begins = ends
        changed += encoded.changed
        done += encoded.text_bytes
        report("tokenizing", done, scan.text_bytes)
    if (documents, done) != (scan.documents, scan.text_bytes):
        raise InvalidData("the files changed while they were read: add them again")
    return changed
