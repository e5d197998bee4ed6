"""Tokenizers: trained byte-level BPE, single bytes, and files of the ``tokenizers`` library.

A token of text stands for fixed bytes, so decoding is a table. In a document, the name of a special token such as ``<|endoftext|>`` is
ordinary text; in a prompt it means the token, as in ``transformers``. One token ends a document (:attr:`Tokenizer.separator`).
"""

from __future__ import annotations

import asyncio
import codecs
import copy
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from itertools import takewhile
from typing import Any

import numpy as np
import tokenizers
from numpy.typing import NDArray
from tokenizers import decoders, models, normalizers, pre_tokenizers, trainers

from dcnr.base.platform.allocator import return_freed_memory
from dcnr.compute.inference.special_tokens import default_separator, steps
from dcnr.errors import InvalidData
from dcnr.model.io.file_kinds import POINTED, POINTER

TRAINING_PIECE_CHARACTERS = 1 << 16
WORD_CHARACTERS_MOST = 4096
"""Length at which runs without spaces are split for training the tokenizer, but not for encoding."""
TRAINING_DISTINCT_CHARACTERS = 2_000_000
"""BPE training stops reading once its distinct words have this total length, because each character takes up to 140 bytes of memory."""
ALONE_CHARACTERS = 2048
"""Length from which a text is tokenized alone: the library spreads a batch over its own threads, which compete with ours (+33 % time)."""
BYTE_TOKENS = 256
LONG_PROMPT_CHARACTERS = 1 << 16
"""Length above which prompts are tokenized one at a time, as that takes 100 bytes per character. Shorter ones never wait for them."""
_LONG_PROMPTS = ThreadPoolExecutor(1, thread_name_prefix="long prompts")
_BREAK = "\ufdd0"
"""Unicode noncharacter put into a special token's name in user text, so that it is tokenized as plain text. The normalizer removes it."""
_ZERO_WIDTH_SPACE = "\u200b"
_INVALID_BYTES = dict.fromkeys(range(0xDC80, 0xDD00), "\ufffd")
_BYTE = re.compile(r"<0x([0-9A-F]{2})>")


class Unsuitable(InvalidData):
    """The tokenizer cannot encode this corpus: it changes the text, or has no token to separate documents."""


Tokens = NDArray[np.unsignedinteger[Any]]
"""Token ids, shape [tokens]."""


def _byte_alphabet() -> dict[str, int]:
    """The character for each byte in a byte-level vocabulary (GPT-2's table)."""
    printable = [*range(0x21, 0x7F), *range(0xA1, 0xAD), *range(0xAE, 0x100)]
    others = sorted(set(range(256)).difference(printable))
    return {chr(byte): byte for byte in printable} | {chr(256 + n): byte for n, byte in enumerate(others)}


class Tokenizer:
    """Wraps a ``tokenizers.Tokenizer``. Create one with :func:`load_tokenizer`, :func:`train_tokenizer` or :func:`byte_tokenizer`."""

    def __init__(self, inner: tokenizers.Tokenizer, exact: bool = False) -> None:
        """``exact``: the tokenizer is known to be lossless, so round trips need not be checked."""
        inner.encode_special_tokens = True
        inner.no_truncation()
        inner.no_padding()
        document = json.loads(inner.to_str())
        self.exact = exact
        self.normalizer = ", ".join(step["type"] for step in steps(document["normalizer"]))
        """Comma-separated types of the normalizer's steps, for messages; '' = none."""
        self._inner = inner
        inside = _without_prefix(document)
        self._inside = inner if inside == document else _from_document(inside)
        """Tokenizer for text in the middle of a document: without the space that some tokenizers put before a text."""
        added = inner.get_added_tokens_decoder()
        self.added: Mapping[int, str] = {number: token.content for number, token in added.items()}
        """The tokenizer's added tokens, id to text: those that are matched before the text is split into words."""
        self.special: Mapping[int, str] = {number: token.content for number, token in added.items() if token.special}
        """Names of the special tokens by id: the added tokens that are not text."""
        decoding = {step["type"] for step in steps(document["decoder"])}
        self._byte_fallback = "ByteFallback" in decoding
        # SentencePiece writes spaces as U+2581 also in added tokens.
        literal = self.special if self._byte_fallback or "Metaspace" in decoding else self.added
        words = inner.get_vocab(with_added_tokens=False) | {name: number for number, name in self.added.items()}
        self._bytes, self._drops_space = _table(words, document["decoder"], inner.decoder)
        self._bytes |= {number: name.encode() for number, name in literal.items()}
        self.longest = max(map(len, self._bytes.values()))
        """Length of the longest token, in bytes."""
        self.vocab = max(self._bytes) + 1
        """Vocabulary size: the highest token id plus one."""
        self.is_bytes = self._bytes == {number: bytes([number]) for number in range(BYTE_TOKENS)}
        """Whether this is the byte tokenizer, whose token ids are byte values."""
        self.separator = default_separator(document)
        """The token between documents, unless a release names one. ``None`` if the vocabulary has none that could not also be text."""
        sample = inner.post_process(tokenizers.Encoding(), add_special_tokens=True)
        if sample.ids:  # Only a text shows which of the inserted tokens come before it.
            sample = inner.encode(self.decode([next((n for n in self._bytes if n not in self.added), 0)]))
        inserted = takewhile(lambda pair: pair[1] is None, zip(sample.ids, sample.sequence_ids, strict=True))
        self.prefix = tuple(token for token, _ in inserted)
        """The tokens that the tokenizer puts before a text, such as BOS."""

    def encode(self, text: str) -> list[int]:
        """Encode a whole document, without :attr:`prefix`."""
        ids: list[int] = self._inner.encode(text, add_special_tokens=False).ids
        return ids

    def encode_prompt(self, text: str, *, begins: bool) -> list[int]:
        """Encode a prompt, in which the names of special tokens mean these tokens. ``begins``: add the tokenizer's prefix, such as BOS."""
        return self.encode_prompts([text], begins=begins)[0]

    def encode_prompts(self, texts: Sequence[str], *, begins: bool) -> list[list[int]]:
        """Run :meth:`encode_prompt` for several texts, on all cores."""
        # Unlike ``encode``, this call releases the GIL.
        return [encoding.ids for encoding in self._prompts.encode_batch_fast(texts, add_special_tokens=begins)]

    def encode_continuation(self, text: str) -> list[int]:
        """Encode text that follows a prompt: like :meth:`encode_prompt`, but nothing is put before it, not even a space."""
        ids: list[int] = self._continuations.encode(text, add_special_tokens=False).ids
        return ids

    async def tokenize(self, text: str, *, begins: bool) -> tuple[int, ...]:
        """Run :meth:`encode_prompt` in a worker thread."""
        executor = _LONG_PROMPTS if len(text) > LONG_PROMPT_CHARACTERS else None
        encode = partial(self.encode_prompt, text, begins=begins)
        return tuple(await asyncio.get_running_loop().run_in_executor(executor, encode))

    def escape(self, text: str, deleted: Iterable[str] = ()) -> str:
        """Mark the names of special tokens in a user's text, so that :meth:`encode_prompt` encodes them as ordinary text. ``deleted``: words
        that a chat template removes from the text, which must not join the halves of such a name."""
        if self._special_initials.isdisjoint(text):  # Some tokenizers have a thousand special tokens.
            return text
        for word in deleted:
            text = re.sub(rf"(?<=\S)(?={re.escape(word)})", _BREAK, text)
        text = self._marked(text, self.special)
        # A template may trim the text and join it with the next one, as Gemma 4's does with consecutive answers.
        end = len(text.rstrip())
        for at in reversed(range(max(0, end - self.longest), end)):
            if text[at:end] in self._special_beginnings:
                return f"{text[: at + 1]}{_BREAK}{text[at + 1 :]}"
        return text

    def escape_added(self, text: str) -> str:
        """Mark the names of all added tokens, such as ``<think>``, as :meth:`escape` does for the special ones. Runs of spaces are exempt."""
        return self._marked(
            self.unescape(text), {number: name for number, name in self.added.items() if name.strip(" \t\r\n\u2581")}
        )

    def _marked(self, text: str, names: Mapping[int, str]) -> str:
        for number, name in names.items():
            if len(name) > 1 and name in text:
                # Where removing the mark would give the token after all, an invisible character has to stay.
                stays = self.encode_prompt(broken := f"{name[0]}{_BREAK}{name[1:]}", begins=False).count(number)
                text = text.replace(name, broken.replace(_BREAK, _ZERO_WIDTH_SPACE) if stays else broken)
        return text

    @staticmethod
    def unescape(text: str) -> str:
        """Remove the marks of :meth:`escape`, as tokenizing and decoding would."""
        return text.replace(_BREAK, "")

    @cached_property
    def _special_initials(self) -> frozenset[str]:
        return frozenset(name[:1] for name in self.special.values())

    @cached_property
    def _special_beginnings(self) -> frozenset[str]:
        return frozenset(name[:length] for name in self.special.values() for length in range(1, len(name)))

    @cached_property
    def _prompts(self) -> tokenizers.Tokenizer:
        return self._with_special_tokens(self._inner)

    @cached_property
    def _continuations(self) -> tokenizers.Tokenizer:
        return self._prompts if self._inside is self._inner else self._with_special_tokens(self._inside)

    def _with_special_tokens(self, plain: tokenizers.Tokenizer) -> tokenizers.Tokenizer:
        """Returns a variant of a tokenizer that matches special tokens, except where :meth:`escape` has marked them."""
        if not self.special:
            return plain
        variant = tokenizers.Tokenizer(plain.model)  # It shares the vocabulary and the merges, which take long to load.
        remove_marks = normalizers.Replace(_BREAK, "")
        normalizes = plain.normalizer is not None and bool(steps(json.loads(plain.normalizer.__getstate__())))
        variant.normalizer = normalizers.Sequence([remove_marks, plain.normalizer]) if normalizes else remove_marks
        variant.pre_tokenizer, variant.post_processor = plain.pre_tokenizer, plain.post_processor
        added = [token for _, token in sorted(plain.get_added_tokens_decoder().items())]
        if not normalizes:  # Then it makes no difference whether tokens are matched before normalization.
            added = [_unnormalized(token) if token.special else token for token in added]
        variant.add_tokens(added)
        return variant

    def encode_parts(self, parts: Sequence[tuple[str, bool]]) -> list[list[int]]:
        """Encode parts of documents, each with whether it begins its document."""
        ids: list[list[int]] = [[] for _ in parts]
        for inner, begins in ((self._inner, True), (self._inside, False)):
            chosen = [n for n, part in enumerate(parts) if part[1] is begins]
            short = [n for n in chosen if len(parts[n][0]) < ALONE_CHARACTERS]
            alone = [[n] for n in chosen if len(parts[n][0]) >= ALONE_CHARACTERS]
            for group in [short, *alone] if short else alone:
                encodings = inner.encode_batch_fast([parts[n][0] for n in group], add_special_tokens=False)
                for n, encoding in zip(group, encodings, strict=True):
                    ids[n] = encoding.ids
        return ids

    def may_cut(self, before: str, after: str) -> bool:
        """Whether ``before`` and ``after`` give the same tokens when encoded separately as when joined."""
        if self.is_bytes:
            return True
        whole, one, other = self.encode_parts([(before + after, False), (before, False), (after, False)])
        return whole == one + other

    @property
    def dtype(self) -> str:
        """Dtype of tokens in shards."""
        return "uint16" if self.vocab <= 1 << 16 else "uint32"

    def decode(self, ids: Iterable[int]) -> str:
        """Decode to text. Invalid UTF-8 becomes U+FFFD. Raises :class:`InvalidData` for a token outside the vocabulary."""
        return self.raw(ids).decode("utf-8", "replace")

    def raw(self, ids: Iterable[int], begins: bool = True) -> bytes:
        """Decode to bytes. ``begins``: they begin a document. Raises :class:`InvalidData` for a token outside the vocabulary."""
        try:
            data = b"".join(map(self._bytes.__getitem__, ids))
        except KeyError as error:
            raise InvalidData(f"token {error} is not in the tokenizer's vocabulary of {self.vocab}") from None
        return data.removeprefix(b" ") if begins and self._drops_space else data

    def token_bytes(self, count: int) -> list[bytes]:
        """The bytes of each of the first ``count`` token ids; empty for an id that no token has."""
        return [self._bytes.get(token, b"") for token in range(count)]

    def stream(self, begins: bool = False) -> StreamDecoder:
        """Create an incremental detokenizer. ``begins``: the tokens begin a document."""
        return StreamDecoder(self, begins)

    def to_json(self) -> bytes:
        return self._inner.to_str(pretty=False).encode()


class StreamDecoder:
    """Incremental detokenizer: returns each character as soon as its last byte has arrived."""

    def __init__(self, tokenizer: Tokenizer, begins: bool) -> None:
        self._tokenizer = tokenizer
        self._drops_space = begins and tokenizer._drops_space
        # With byte fallback, the library writes U+FFFD for each invalid byte, otherwise for each invalid sequence.
        self._decoder = codecs.getincrementaldecoder("utf-8")(
            "surrogateescape" if tokenizer._byte_fallback else "replace"
        )

    def push(self, token: int) -> str:
        """Add a token and return the new text. A model may have more tokens than the tokenizer; unknown ones become U+FFFD."""
        data = self._tokenizer._bytes.get(token, b"\xff")
        if self._drops_space:
            data, self._drops_space = data.removeprefix(b" "), False
        return self._decoder.decode(data).translate(_INVALID_BYTES)

    def finish(self) -> str:
        """Flush the bytes of an incomplete last character, as U+FFFD."""
        return self._decoder.decode(b"", final=True).translate(_INVALID_BYTES)


# --- files -------------------------------------------------------------------------------------------------


def load_tokenizer(data: bytes) -> Tokenizer:
    """Load a ``tokenizer.json``. Raises :class:`InvalidData` if it is none."""
    if data.startswith(POINTER):
        raise InvalidData(f"not a tokenizer.json but {POINTED}")
    try:
        inner = tokenizers.Tokenizer.from_buffer(data)
        if not inner.get_vocab_size():
            raise ValueError("its vocabulary is empty")
    except Exception as error:  # The library raises no more specific exception for an invalid file.
        raise InvalidData(f"not a tokenizer.json: {error}") from error
    # Both stages take several times the memory that they keep.
    return_freed_memory()
    tokenizer = Tokenizer(inner)
    return_freed_memory()
    return tokenizer


def _from_document(document: dict[str, Any]) -> tokenizers.Tokenizer:
    inner: tokenizers.Tokenizer = tokenizers.Tokenizer.from_str(json.dumps(document))
    inner.encode_special_tokens = True
    inner.no_truncation()
    inner.no_padding()
    return inner


def _unnormalized(token: tokenizers.AddedToken) -> tokenizers.AddedToken:
    """Returns a special token that is matched before the text is normalized."""
    return tokenizers.AddedToken(
        token.content,
        single_word=token.single_word,
        lstrip=token.lstrip,
        rstrip=token.rstrip,
        normalized=False,
        special=True,
    )


def _without_prefix(document: dict[str, Any]) -> dict[str, Any]:
    """Returns a copy of a ``tokenizer.json`` that inserts no space at the beginning of a text."""
    changed = document | {"pre_tokenizer": copy.deepcopy(document["pre_tokenizer"])}
    if any(step["type"] == "Prepend" for step in steps(changed["normalizer"])):
        rest = [step for step in steps(changed["normalizer"]) if step["type"] != "Prepend"]
        changed["normalizer"] = {"type": "Sequence", "normalizers": rest}
    for step in steps(changed["pre_tokenizer"]):
        if "add_prefix_space" in step:
            step["add_prefix_space"] = False
        if "prepend_scheme" in step:
            step["prepend_scheme"] = "never"
    return changed


def _table(words: dict[str, int], decoder: dict[str, Any] | None, inner: Any) -> tuple[dict[int, bytes], bool]:
    """Builds a detokenizer's table of bytes by token id. Also returns whether the first token of a text loses its leading space."""
    kinds = [step["type"] for step in steps(decoder)]
    if "ByteLevel" in kinds:
        alphabet = _byte_alphabet()
        letters, to_latin1 = frozenset(alphabet), str.maketrans(alphabet)
        return {
            number: word.translate(to_latin1).encode("latin-1") if letters.issuperset(word) else word.encode()
            for word, number in words.items()
        }, False
    table: dict[int, bytes] = {}
    drops_space = False
    for word, number in words.items():
        byte = _BYTE.fullmatch(word) if "ByteFallback" in kinds else None
        if byte is not None:
            table[number] = bytes([int(byte[1], 16)])
            continue
        # A token's text may depend on its place, so ask for the text after another token. Without a decoder, the library
        # separates tokens by spaces.
        text = f" {word}" if inner is None else inner.decode(["a", word]).removeprefix("a")
        table[number] = text.encode()
        if not drops_space and len(text) > 1 and text[0] == " ":
            drops_space = inner is None or inner.decode([word]) == text[1:]
    return table, drops_space


# --- training ----------------------------------------------------------------------------------------------


def train_tokenizer(documents: Iterable[str], vocab: int) -> Tokenizer:
    """Train a byte-level BPE with at most ``vocab`` tokens, or fewer if there are no more pairs to merge."""
    inner = tokenizers.Tokenizer(models.BPE())
    inner.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    inner.decoder = decoders.ByteLevel()
    trainer = trainers.BpeTrainer(
        vocab_size=vocab, initial_alphabet=pre_tokenizers.ByteLevel.alphabet(), special_tokens=[], show_progress=False
    )
    inner.train_from_iterator(_training_pieces(documents), trainer)
    return Tokenizer(inner, exact=True)


def byte_tokenizer() -> Tokenizer:
    """A tokenizer with 256 tokens, one per byte. It needs no training."""
    inner = tokenizers.Tokenizer(models.BPE(vocab=_byte_alphabet(), merges=[]))
    inner.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    inner.decoder = decoders.ByteLevel()
    return Tokenizer(inner, exact=True)


def _training_pieces(documents: Iterable[str]) -> Iterator[str]:
    """Split documents into pieces, because the library needs about 80 bytes of memory per character of a piece.

    Very long runs without spaces are also split, because each merge would process the complete run.
    """
    known: set[str] = set()
    distinct = 0
    for text in documents:
        for start in range(0, len(text), TRAINING_PIECE_CHARACTERS):
            piece = text[start : start + TRAINING_PIECE_CHARACTERS]
            words = set(piece.split())
            if max(map(len, words), default=0) <= WORD_CHARACTERS_MOST:
                yield piece
            else:
                yield from (piece[n : n + WORD_CHARACTERS_MOST] for n in range(0, len(piece), WORD_CHARACTERS_MOST))
            words -= known
            known |= words
            distinct += sum(map(len, words))
            if distinct > TRAINING_DISTINCT_CHARACTERS:
                return
