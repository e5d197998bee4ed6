"""Looks up and downloads models on the Hugging Face Hub.

Files go to the cache of ``huggingface_hub`` (:mod:`.hub_cache`), but are written here. The library restarts an interrupted download,
whereas this module resumes it. And the hub may be any mirror, so each value that becomes a path (name, commit, ETag) is validated, which
not every version of the library does. File names are from a fixed set, or validated too.
"""

from __future__ import annotations

import errno
import hashlib
import io
import logging
import os
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import unquote

from dcnr.base.installation import extra_command
from dcnr.base.platform import files
from dcnr.base.platform.durable import lock, remove
from dcnr.base.platform.shell import quote
from dcnr.base.sizes import mb
from dcnr.compute.formats import hub_cache
from dcnr.compute.formats.adapter_config import ADAPTER_CONFIG, SERVING_CONFIG
from dcnr.compute.formats.fields import CONFIG
from dcnr.compute.formats.gguf.variants import LATEST, choose, is_gguf_name, model_files, variants_of
from dcnr.compute.formats.hub_requests import answered_soon, is_transient, retried, usable_timeout_s
from dcnr.compute.formats.small_files import (
    MODULES,
    OTHER_TOKENIZERS,
    POOLING,
    TEMPLATES,
    TOKENIZER,
    check_tokenizer_format,
    read_licence,
)
from dcnr.compute.formats.weight_files import ADAPTER_WEIGHTS, INDEX, needed_shards, unneeded_shards
from dcnr.errors import DCNRError, InvalidData, Refused, Unavailable, UnknownName, UsageError

if TYPE_CHECKING:
    from huggingface_hub import HfFileMetadata

logger = logging.getLogger(__name__)

_NAME_CHARACTERS = 150
"""Bound on the length of a path inside a repository's folder, which holds a hash and a file name."""
WEIGHTS = re.compile(r"model((\.safetensors)?-\d+-of-\d+)?\.safetensors")
"""Matches the weight files to download. Other files contain the same weights in other formats or precisions."""
DESCRIPTION = frozenset(
    {
        "README.md",
        ADAPTER_CONFIG,
        SERVING_CONFIG,
        MODULES,
        POOLING,
        "chat_template.jinja",
        "config.json",
        "generation_config.json",
        "model.safetensors.index.json",
        "special_tokens_map.json",
        "tokenizer.json",
        "tokenizer_config.json",
    }
)
"""Names of the small files that are downloaded with a model: config, tokenizer, chat template, pooling and model card."""
_NAMED_TEMPLATE = re.compile(rf"{TEMPLATES}/[\w-]+\.jinja", re.ASCII)
_ADDRESS = re.compile(
    r"(?:https?://)?(?:www\.)?(?:huggingface\.co|hf\.co)/([^/?#]+/[^/?#]+)"
    r"(?:/tree/((?:refs/pr/)?[^/?#]+)/?|/(?:blob|resolve)/((?:refs/pr/)?[^/?#]+)/([^?#]+\.(?i:gguf)))?/?(?:[?#].*)?"
)
_GGUF_FILE = re.compile(r"(?:\w[\w .,+=()-]*/)*\w[\w .,+=()-]*")
"""Matches a path in a repository that cannot lead out of a folder."""
_NAME = re.compile(rf"[A-Za-z0-9][\w.-]*/[A-Za-z0-9][\w.-]*(?::{_GGUF_FILE.pattern})?", re.ASCII)
_REPOSITORY = re.compile(r"(?:\w[\w.-]{0,95}/)?\w[\w.-]{0,95}", re.ASCII)
_ETAG = re.compile(r"\w[\w.+=-]{0,199}", re.ASCII)
"""Matches an ETag that is safe as a file name. The hub sends a hash, but a mirror may send anything."""
_SHOWN_CHARACTERS = 200
_RANGE_BYTES = 1 << 30
"""Size of the ranges in which a file above the limit of ``huggingface_hub`` (50 GB) is requested."""
_SHA256 = re.compile(r"[0-9a-f]{64}")

Progress = Callable[[str, int, int], None]
"""Progress callback: (activity, bytes done, total bytes)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class File:
    """A file on the hub."""

    name: str
    size_bytes: int
    etag: str
    """The file's ETag, which is the sha256 of its content where the hub knows that."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OnHub:
    """Metadata of a model on the hub, known before its download."""

    name: str
    revision: str
    """Commit hash of the model's repository."""
    licence: str
    """License identifier from the model card; '' = none."""
    weights: tuple[File, ...]
    description: tuple[str, ...]
    """Names of the model's small files (config, tokenizer, ...) that must be downloaded."""
    ref: str | None = None
    """The revision that the hub was asked for ('' = the newest); ``None`` = the model was found in the cache, without the hub."""
    variants: tuple[str, ...] = ()
    """The variants of all GGUF files of the repository, such as ``Q4_K_M``, the default one first."""

    @property
    def is_gguf(self) -> bool:
        return is_gguf_name(self.weights[0].name)

    @property
    def size_bytes(self) -> int:
        return sum(file.size_bytes for file in self.weights)

    @property
    def is_adapter(self) -> bool:
        """Whether the repository has a peft adapter, and no complete model."""
        return [file.name for file in self.weights] == [ADAPTER_WEIGHTS]

    @property
    def origin(self) -> dict[str, str | int]:
        """The origin that is recorded in a release of this model: hub name and commit."""
        return {"hub": self.name, "revision": self.revision}


def hub_name(text: str) -> tuple[str, str]:
    """Parse a hub name or a model's URL into OWNER/NAME and revision ('' = the newest); ``("", "")`` if it is neither.

    The name of a GGUF file goes on with a colon and a tag: its variant, or its path in the repository.
    """
    if address := _ADDRESS.fullmatch(text):
        return address[1] + (f":{unquote(address[4])}" if address[4] else ""), unquote(address[2] or address[3] or "")
    is_file = text.endswith((".yaml", ".yml")) or is_gguf_name(text.partition(":")[0])
    return (text if _NAME.fullmatch(text) and not is_file else ""), ""


def is_repository(text: str) -> bool:
    """Whether the text can be a name on the hub: OWNER/NAME, or the single word of a few old models."""
    return _REPOSITORY.fullmatch(text) is not None


def located(source: str | Path, revision: str = "") -> Path | tuple[str, str]:
    """Resolve a model source to a local folder, or to its hub name and revision ('' = the newest).

    A ``models--`` cache folder resolves to the snapshot of that revision. Raises :class:`UsageError` and :class:`UnknownName`.
    """
    folder, revision = Path(source).expanduser(), unquote(revision)
    if folder.exists():
        if hub_cache.name_of(folder.resolve()):
            return hub_cache.snapshot(folder, revision)
        if revision:
            raise UsageError(
                f"revision: found {revision!r}, but {source} is a folder, which has none", argument="revision"
            )
        return folder
    text = str(source)
    name, in_address = hub_name(text)
    # One word is the name of a few old models on the hub.
    if isinstance(source, Path) or not text.strip() or (not name and ("/" in text or "\\" in text)):
        raise UsageError(
            f"folder not found: {source}. Models on the hub have names with one slash, as in openai-community/gpt2"
        )
    if in_address and revision not in ("", in_address):
        raise UsageError(
            f"revision: found {revision!r}, but the address has another one, {in_address}", argument="revision"
        )
    return name or text, revision or in_address


def find(name: str, revision: str = "") -> OnHub:
    """Ask the hub for a model. ``name`` may have a tag, as :func:`hub_name` gives it.

    A model that the cache has completely is taken from there if the hub is not available soon. With ``HF_HUB_OFFLINE``, the hub is not asked.
    Raises :class:`UnknownName`, :class:`Refused` if the hub does not allow the download, :class:`Unavailable`, and :class:`InvalidData`
    if the model has no weights that can be read or the hub's answer is not valid.
    """
    hub_cache.check_revision(revision)
    name, _, tag = name.partition(":")
    with _errors(name, revision):
        from huggingface_hub import constants

        if constants.HF_HUB_OFFLINE:
            return _in_cache(name, revision, tag)
    downloaded = _downloaded(name, revision, tag)
    try:
        return _on_hub(name, revision, tag, is_downloaded=downloaded is not None)
    except Unavailable as error:
        if downloaded is None:
            raise
        logger.info("%s is taken from the cache, without a check for a newer revision: %s", name, error)
        return downloaded


def _on_hub(name: str, revision: str, tag: str, *, is_downloaded: bool) -> OnHub:
    with _errors(name, revision):
        from huggingface_hub import HfApi, constants

        timeout_s = usable_timeout_s(constants.HF_HUB_ETAG_TIMEOUT)
        request = partial(HfApi().model_info, name, revision=revision or None, timeout=timeout_s)
        info = answered_soon(request) if is_downloaded else retried(request)
        name = _checked(name, "name", info.id, _REPOSITORY)
        files = [sibling.rfilename for sibling in info.siblings or ()]
        ggufs = [_checked(name, "file name", file, _GGUF_FILE) for file in _ggufs(name, files, tag)]
        if ggufs:
            config = ggufs[0]
        else:
            config = ADAPTER_CONFIG if ADAPTER_CONFIG in files else CONFIG
        commit = info.sha or _metadata(name, revision, config).commit_hash
        commit = _checked(name, "commit", commit, hub_cache.COMMIT)
        weights = tuple(_file(name, commit, file) for file in ggufs or _weights(files))
    if not weights:
        others = [file for file in files if file.endswith((".bin", ".gguf", ".h5", ".msgpack", ".pt", ".pth"))]
        found = f"found {', '.join(others[:3])}" if others else "found no weights"
        raise InvalidData(
            f"{name}: {found}, expected {ADAPTER_WEIGHTS if ADAPTER_CONFIG in files else 'model.safetensors'}"
        )
    licence = info.card_data.get("license") if info.card_data else None
    # A tokenizer of another format is only downloaded for the user to convert it.
    needs_no_other = TOKENIZER in files or _weights(files) == [ADAPTER_WEIGHTS]
    needed = DESCRIPTION if needs_no_other else DESCRIPTION.union(OTHER_TOKENIZERS)
    model = OnHub(
        name=name,
        revision=commit,
        licence=licence if isinstance(licence, str) else ", ".join(licence or ()),
        weights=weights,
        description=tuple(file for file in files if file in needed or _NAMED_TEMPLATE.fullmatch(file)),
        ref=revision,
        variants=variants_of(files),
    )
    if ggufs or len(weights) == 1 or INDEX not in files:
        return model
    with _errors(name, revision):
        unneeded = unneeded_shards(_small_file(model, INDEX))
    return replace(model, weights=tuple(file for file in weights if file.name not in unneeded) or weights)


def _ggufs(name: str, files: Sequence[str], tag: str) -> list[str]:
    """Returns the parts of the GGUF file that a tag means. Without a tag, there are some only if the model has no other weights."""
    return choose(name, files, tag or LATEST) if tag or (model_files(files) and not _weights(files)) else []


def _weights(files: Sequence[str]) -> list[str]:
    model = ["model.safetensors"] if "model.safetensors" in files else list(filter(WEIGHTS.fullmatch, files))
    if not model and ADAPTER_WEIGHTS in files:
        return [ADAPTER_WEIGHTS]
    return model


def _checked(model: str, what: str, value: object, form: re.Pattern[str]) -> str:
    """Validate a value from the hub that becomes part of a path. Raises :class:`InvalidData`."""
    if not isinstance(value, str) or not form.fullmatch(value):
        raise InvalidData(
            f"{model}: the hub sent an invalid {what}, {repr(value)[:_SHOWN_CHARACTERS]}: if the variable HF_ENDPOINT names a "
            "mirror, use another one"
        )
    return value


def _metadata(model: str, revision: str, name: str) -> HfFileMetadata:
    from huggingface_hub import constants, get_hf_file_metadata, hf_hub_url

    url = hf_hub_url(model, name, revision=revision or None)
    return retried(partial(get_hf_file_metadata, url, timeout=usable_timeout_s(constants.HF_HUB_ETAG_TIMEOUT)))


def _file(model: str, commit: str, name: str) -> File:
    """Ask the hub for the size and the ETag of a file."""
    known = _metadata(model, commit, name)
    return File(name=name, size_bytes=known.size or 0, etag=_checked(model, f"ETag for {name}", known.etag, _ETAG))


def is_downloaded(name: str) -> bool:
    """Whether the local cache has a model completely. The hub is not asked."""
    return _downloaded(name, "", "") is not None


def _downloaded(name: str, revision: str, tag: str) -> OnHub | None:
    """Returns a model of the local cache; ``None`` = it is not there, or lacks its config or a shard."""
    try:
        with _errors(name, revision):
            model = _in_cache(name, revision, tag)
            if model.is_gguf:
                return model
            shards = needed_shards(_snapshot(model) / INDEX) if INDEX in model.description else set()
    except DCNRError:
        return None
    has_config = (ADAPTER_CONFIG if model.is_adapter else CONFIG) in model.description
    return model if has_config and shards <= {file.name for file in model.weights} else None


def _in_cache(name: str, revision: str, tag: str) -> OnHub:
    """Find a model in the local cache, without the hub. Raises :class:`Unavailable` and :class:`UnknownName`."""
    exact = _repository(name)
    # The hub ignores the letter case of names, and the cache has them as the hub spells them.
    folders = [one for one in sorted(exact.parent.glob("*")) if one.name.lower() == exact.name.lower()]
    folders.sort(key=lambda one: one.name != exact.name)
    found = next(filter(hub_cache.name_of, folders), None)
    folder = None if found is None else hub_cache.snapshot(found, revision)
    files: list[str] = []
    if folder is not None:
        files = [path.relative_to(folder).as_posix() for path in sorted(folder.rglob("*")) if path.is_file()]
    ggufs = _ggufs(f"the cache of {name}", files, tag) if files else []
    weights = ggufs or _weights(files)
    if found is None or folder is None or not weights:
        raise Unavailable(
            f"the cache {exact.parent} has no weights of {name}, and the variable HF_HUB_OFFLINE forbids a download: unset it, "
            "or give the folder of a downloaded model"
        )
    return OnHub(
        name=hub_cache.name_of(found),
        revision=folder.name,
        licence=read_licence(folder),
        weights=tuple(File(name=file, size_bytes=(folder / file).stat().st_size, etag="") for file in weights),
        description=tuple(file for file in files if file in DESCRIPTION),
        variants=variants_of(files),
    )


def describe(model: OnHub) -> Path:
    """Download a Hub model's config, tokenizer and model card, but no weights. Returns their folder. Raises the errors of :func:`find`."""
    if (config := ADAPTER_CONFIG if model.is_adapter else CONFIG) not in model.description:
        raise InvalidData(f"{model.name}: found no {config}, which describes the model")
    with _errors(model.name, model.revision):
        for name in model.description:
            _small_file(model, name)
    if not model.is_adapter:
        check_tokenizer_format(_snapshot(model))
    return _snapshot(model)


def _small_file(model: OnHub, name: str) -> Path:
    """Returns the path of a file in the cache, to which it is downloaded if necessary."""
    path = _snapshot(model) / name
    if not path.is_file():
        _fetch(model, _file(model.name, model.revision, name), lambda arrived: None)
    return path


def left_bytes(model: OnHub) -> int:
    """Returns the bytes of weights that are not yet in the cache."""
    blobs = _repository(model.name) / "blobs"
    return sum(file.size_bytes - _arrived(blobs, file) for file in _missing(model))


def _repository(name: str) -> Path:
    from huggingface_hub import constants

    return files.long_path(hub_cache.repository(Path(constants.HF_HUB_CACHE), name), _NAME_CHARACTERS)


def _snapshot(model: OnHub) -> Path:
    return _repository(model.name) / "snapshots" / model.revision


def cached(model: OnHub, file: File) -> Path:
    """Returns the path that a file has in the cache once it is complete."""
    return _snapshot(model) / file.name


def read_range(model: OnHub, file: File, first: int, count: int) -> bytes:
    """Download ``count`` bytes of a Hub file from the offset ``first``, without the cache. Raises the errors of :func:`find`."""
    from huggingface_hub import constants, hf_hub_url
    from huggingface_hub.utils import build_hf_headers, get_session, hf_raise_for_status

    url = hf_hub_url(model.name, file.name, revision=model.revision)
    headers = build_hf_headers() | {"Range": f"bytes={first}-{first + count - 1}", "Accept-Encoding": "identity"}

    def request() -> bytes:
        data = bytearray()
        with get_session().stream("GET", url, headers=headers, timeout=constants.HF_HUB_DOWNLOAD_TIMEOUT) as response:
            hf_raise_for_status(response)
            is_the_range = response.status_code == HTTPStatus.PARTIAL_CONTENT or not first
            for chunk in response.iter_bytes() if is_the_range else ():
                data += chunk
                if len(data) >= count:
                    return bytes(data[:count])
        raise Unavailable(f"{model.name}: the hub did not send a range of {file.name}: try again, or download the file")

    with _errors(model.name, model.revision):
        return retried(request)


def _missing(model: OnHub) -> list[File]:
    """The files with weights that are not complete in the cache."""
    return [file for file in model.weights if not cached(model, file).is_file()]


def download(model: OnHub, progress: Progress | None = None) -> Path:
    """Download a Hub model into the cache, resuming partial files. Returns its folder. Raises as :func:`find`, also for a full disk."""
    folder = _snapshot(model) if model.is_gguf else describe(model)
    with _errors(model.name, model.revision):
        repository, missing = _repository(model.name), _missing(model)
        done = model.size_bytes - sum(file.size_bytes for file in missing)
        left = left_bytes(model)
        repository.mkdir(parents=True, exist_ok=True)
        if left > (free := shutil.disk_usage(repository).free):
            raise Unavailable(
                f"{repository} has {mb(free)} of free space, and {model.name} needs {mb(left)}. {_ELSEWHERE}"
            )
        for file in missing:
            _fetch(model, file, partial(_report, progress, done, model.size_bytes))
            done += file.size_bytes
    if model.ref is not None:  # Written last: offline programs take a ref for a complete download.
        hub_cache.write_ref(repository, model.ref, model.revision)
    return folder


def _report(progress: Progress | None, before: int, total: int, arrived: int) -> None:
    """Report the progress of a download: ``before`` bytes of complete files, and ``arrived`` of the current one."""
    if progress is not None:
        progress("downloading", before + arrived, total)


_ELSEWHERE = "Free some, or let the variable HF_HOME name a folder on another disk"


def _arrived(blobs: Path, file: File) -> int:
    """Returns the bytes of a Hub file that an interrupted download has left in the cache."""
    partial_file = blobs / f"{file.etag}.incomplete"
    return min(partial_file.stat().st_size, file.size_bytes) if partial_file.exists() else 0


def _fetch(model: OnHub, file: File, progress: Callable[[int], None]) -> None:
    """Link a Hub file into the model's folder in the Hugging Face cache, downloading it unless another revision has the same content."""
    blob = _repository(model.name) / "blobs" / file.etag
    if not blob.exists():
        blob.parent.mkdir(parents=True, exist_ok=True)
        _fetch_blob(model, file, blob, progress)
    hub_cache.link(blob, cached(model, file))


def _fetch_blob(model: OnHub, file: File, blob: Path, progress: Callable[[int], None]) -> None:
    """Download a Hub file to ``blob`` in the cache, resuming a partial download, and verify its sha256 if the ETag is one."""
    partial_file = blob.with_name(f"{file.etag}.incomplete")
    with _ProgressWriter(partial_file, progress) as arriving:
        lock(arriving.fileno(), partial_file, wait=True)
        # Another process may have downloaded the file meanwhile.
        if blob.exists():
            return
        if partial_file.stat().st_size > file.size_bytes:
            arriving.truncate(0)
        arriving.seek(0, os.SEEK_END)
        retried(partial(_receive, model, file, arriving))
        arriving.flush()
        if _SHA256.fullmatch(file.etag):
            with partial_file.open("rb") as whole:
                sha256 = hashlib.file_digest(whole, "sha256").hexdigest()
            if sha256 != file.etag:
                remove(partial_file)
                raise Unavailable(f"{model.name}: {file.name} was damaged on its way and has been deleted: try again")
        files.retrying(os.rename, partial_file, blob)


def _receive(model: OnHub, file: File, arriving: _ProgressWriter) -> None:
    """Append what is missing of a Hub file. One that is too large for a single response of the hub's CDN is requested in ranges."""
    from huggingface_hub import constants, errors, hf_hub_url
    from huggingface_hub.file_download import http_get
    from huggingface_hub.utils import build_hf_headers
    from huggingface_hub.utils.tqdm import silent_tqdm

    url = hf_hub_url(model.name, file.name, revision=model.revision)
    # ``arriving`` reports the progress.
    get = partial(http_get, url, arriving, tqdm_class=silent_tqdm)  # type: ignore[arg-type]
    if file.size_bytes <= constants.MAX_HTTP_DOWNLOAD_SIZE:
        get(resume_size=arriving.tell(), headers=build_hf_headers(), expected_size=file.size_bytes or None)
        return
    while (first := arriving.tell()) < file.size_bytes:
        end = min(first + min(_RANGE_BYTES, constants.MAX_HTTP_DOWNLOAD_SIZE), file.size_bytes)
        # The library moves the beginning of the range to ``resume_size``.
        headers = build_hf_headers() | {"Range": f"bytes=0-{end - 1}", "Accept-Encoding": "identity"}
        try:
            get(resume_size=first, headers=headers, expected_size=end)
        except errors.HfHubHTTPError as error:
            if error.response.status_code != HTTPStatus.BAD_REQUEST:
                raise
            raise Unavailable(
                f"{model.name}: the hub refuses to send {file.name} ({mb(file.size_bytes)}) over HTTP. Download it with "
                f"`hf download {model.name} {quote(file.name)} --revision {model.revision}`, then repeat this command"
            ) from error
        except OSError:
            if arriving.tell() != file.size_bytes:  # Otherwise a mirror has ignored the range, and sent all.
                raise


class _ProgressWriter(io.BufferedWriter):
    """Append-only file that reports its size after each write."""

    def __init__(self, path: Path, progress: Callable[[int], None]) -> None:
        super().__init__(io.FileIO(path, "a", opener=files.open_descriptor))
        self._progress = progress

    def write(self, data: bytes, /) -> int:  # type: ignore[override]
        written = super().write(data)
        self._progress(self.tell())
        return written


def _status_error(host: str, name: str, status: int, reason: str) -> DCNRError:
    """The error for an HTTP status. ``reason`` is the hub's own explanation, if it gave one."""
    reason = " ".join(reason.split())[:_SHOWN_CHARACTERS]
    answer = f"{host} answered the request for {name} with the status {status}"
    if reason:
        answer += f" ({reason})"
    match status:
        case HTTPStatus.UNAUTHORIZED:
            return Refused(
                f"{answer}: the token is not valid. Check the variable HF_TOKEN, or log in with `hf auth login`"
            )
        case HTTPStatus.PAYMENT_REQUIRED:
            return Refused(
                f"{answer}: a download quota is used up. Check the billing settings of the account on the hub"
            )
        case HTTPStatus.FORBIDDEN:
            return Refused(f"{answer}: access is denied. Check the model's page and the permissions of your token")
        case _ if is_transient(status):
            return Unavailable(f"{answer}: try again later")
        case _:
            return Unavailable(answer)


@contextmanager
def _errors(name: str, revision: str) -> Iterator[None]:
    """Translate the errors of ``huggingface_hub`` into DCNR's, with advice."""
    try:
        from huggingface_hub import constants, errors
    except ImportError as error:
        raise UsageError(f"models of the Hugging Face Hub need huggingface_hub: {extra_command('hf')}") from error
    host = constants.ENDPOINT.partition("://")[2]
    try:
        yield
    except errors.GatedRepoError as error:
        raise Refused(
            f"the owner of {name} must allow its download: ask at {constants.ENDPOINT}/{name}, then log in with `hf auth login`"
        ) from error
    except errors.RepositoryNotFoundError as error:
        raise UnknownName(f"{host} has no model {name}, or it is private: then log in with `hf auth login`") from error
    except errors.RevisionNotFoundError as error:
        raise UnknownName(f"{name} has no revision {revision!r} on {host}") from error
    except errors.HFValidationError as error:
        raise UsageError(f"{name!r} cannot be the name of a model on {host}: expected OWNER/NAME") from error
    except errors.HfHubHTTPError as error:
        raise _status_error(host, name, error.response.status_code, error.server_message or "") from error
    except errors.HTTPError as error:
        reason = str(error.__cause__ or error) or type(error).__name__
        raise Unavailable(
            f"{host} cannot be reached for {name} ({reason}): try again, or give the folder of a downloaded model"
        ) from error
    except OSError as error:
        if error.errno is None:  # The library checks the size.
            raise Unavailable(f"the download of {name} ended too early: try again, and it continues") from error
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise Unavailable(
            f"the disk with the cache of {name} is full; what has arrived is kept. {_ELSEWHERE}"
        ) from error
