"""Maps errors to OpenAI's error responses. Clients retry after 429 and 5xx, so these statuses mean that a retry can help."""

from __future__ import annotations

import logging
from typing import Any

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse

from dcnr.errors import (
    DCNRError,
    InvalidData,
    NoCapacity,
    NotAdmitted,
    NotFound,
    Refused,
    StoreError,
    StoreFull,
    StoreUnavailable,
    Unavailable,
    UnknownName,
    UsageError,
)

_STATUS: tuple[tuple[type[DCNRError], int, str, str | None], ...] = (
    (UnknownName, 404, "invalid_request_error", "model_not_found"),
    (NotFound, 404, "invalid_request_error", "model_not_found"),
    (UsageError, 400, "invalid_request_error", None),
    (InvalidData, 400, "invalid_request_error", None),
    (NoCapacity, 429, "rate_limit_error", "rate_limit_exceeded"),
    (Unavailable, 503, "service_unavailable_error", None),
    (NotAdmitted, 401, "authentication_error", "invalid_api_key"),
    (Refused, 403, "permission_error", None),
    (StoreError, 503, "service_unavailable_error", None),
    (DCNRError, 500, "server_error", None),
)
"""HTTP status, ``type`` and ``code`` by error class. The first match applies."""
_ABSENT = (
    (
        ("/v1/embeddings", "/v1/rerank", "/v1/audio", "/v1/images", "/v1/moderations"),
        "The models here only generate text",
    ),
    (
        ("/v1/responses/", "/v1/conversations", "/v1/files"),
        "Nothing is stored here, so send the whole conversation as input",
    ),
    (("/v1/messages",), "This is a path of Anthropic's API: choose an OpenAI-compatible provider in your program"),
    (
        tuple(f"/api/{name}" for name in ("chat", "generate", "tags", "show", "embed", "pull", "ps", "version")),
        "This is a path of Ollama's API: choose an OpenAI-compatible provider in your program, or export the model for Ollama with "
        "`dcnr model export-gguf`",
    ),
)
"""Beginnings of other servers' paths, each with why it does not exist here."""
INTERNAL_CODES = frozenset(
    {"audit_preempted", "disk_limit", "excluded", "gpu_unsuited", "left_out", "member_lost", "members_left_out"}
    | {"name_refused", "no_gpu", "no_kernels", "no_orchestrator", "no_torch", "not_serving", "stage_refused"}
    | {"stage_unusable", "surplus_link", "token_expired", "unknown_type", "worker_hung"}
)
"""The reason codes that only DCNR's own branches read. The gateway does not send them, and its pages have no text for them."""
_RETRY_AFTER_S = 2
"""The ``Retry-After`` of 429 and 503 responses. Completions take seconds."""
_FULL = "the server's disk is full, so nothing new can be saved: tell an organizer"
_NO_STORE = "the server cannot read or save data at the moment: try again later, or tell an organizer"

logger = logging.getLogger(__name__)


def described(error: DCNRError) -> tuple[int, dict[str, Any]]:
    """Returns the HTTP status and JSON body for an error."""
    _, status, kind, code = next(row for row in _STATUS if isinstance(error, row[0]))
    argument = error.argument if isinstance(error, UsageError) else ""
    reason_code = "" if error.reason_code in INTERNAL_CODES else error.reason_code
    if reason_code == "message_too_long":
        code = "context_length_exceeded"
    message = str(error)
    if isinstance(error, StoreUnavailable) and not reason_code:
        # Its text has the server's paths, and advice for operators.
        logger.warning("a request has failed: %s", error)
        is_full = isinstance(error, StoreFull)
        message, reason_code = (_FULL, "server_full") if is_full else (_NO_STORE, "")
    return status, body(message, kind, argument or None, code, reason_code)


def path_advice(path: str) -> str:
    """Tells the client of a path that does not exist which paths do."""
    reason = next((f"{why}. " for prefix, why in _ABSENT if path.startswith(prefix)), "")
    base = "" if path.startswith("/v1/") else ". The paths of OpenAI's API begin with /v1"
    return f"{reason}This gateway has POST /v1/chat/completions, /v1/responses and /v1/completions, and GET /v1/models{base}"


def body(
    message: str, kind: str, parameter: str | None = None, code: str | None = None, reason_code: str = ""
) -> dict[str, Any]:
    return {
        "error": {"message": message, "type": kind, "param": parameter, "code": code, "reason": reason_code or None}
    }


def refusal(error: DCNRError) -> JSONResponse:
    status, content = described(error)
    headers = {"Retry-After": str(_RETRY_AFTER_S)} if status in (429, 503) else None
    if status == 401:
        headers = {"WWW-Authenticate": "Bearer"}
    return JSONResponse(content, status, headers)


async def refuse(request: Request, error: Exception) -> JSONResponse:
    """The application's exception handler: turns any error into a JSON response."""
    match error:
        case DCNRError():
            return refusal(error)
        case HTTPException():  # An unknown path, or another method.
            message = f"{request.method} {request.url.path}: {error.detail}"
            if error.status_code == 404:
                message += f". {path_advice(request.url.path)}"
            return JSONResponse(body(message, "invalid_request_error"), error.status_code, error.headers)
    # The server logs it.
    return JSONResponse(body("the gateway has failed, and its log says why", "server_error"), 500)
