"""The patience of requests to the Hugging Face Hub: retries where there is no alternative, and a short deadline where there is one."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from http import HTTPStatus
from typing import Final

from dcnr.errors import Unavailable

PAUSES_S: Final = (0.5, 1.0, 2.0, 4.0)
"""The pause before each retry. A machine without a network is told so after their sum."""
SOON_S: Final = 3.0
"""Time for which the hub is awaited if the cache has the model."""
_LONGEST_TIMEOUT_S: Final = 86_400


def usable_timeout_s(configured_s: float) -> float:
    """Bounds a timeout of ``huggingface_hub``. Users of mirrors set one of decades to turn it off, which overflows in the HTTP client."""
    return min(configured_s, _LONGEST_TIMEOUT_S)


def is_transient(status: int) -> bool:
    """Whether a request that was answered with this HTTP status may succeed a moment later."""
    return status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS) or status >= 500


def retried[T](request: Callable[[], T]) -> T:
    """Makes a request of ``huggingface_hub``, and repeats it after a broken connection or a transient status."""
    from huggingface_hub import errors

    for pause_s in PAUSES_S:
        try:
            return request()
        except errors.HTTPError as error:
            if isinstance(error, errors.HfHubHTTPError) and not is_transient(error.response.status_code):
                raise
        time.sleep(pause_s)  # noqa: TID251 - the callers block anyway
    return request()


def answered_soon[T](request: Callable[[], T]) -> T:
    """Makes a request once. Raises :class:`Unavailable` after :data:`SOON_S`: the library's timeout does not cover the lookup in DNS."""
    outcome: Future[T] = Future()

    def run() -> None:
        try:
            outcome.set_result(request())
        except BaseException as error:  # The caller raises it.
            outcome.set_exception(error)

    thread = threading.Thread(target=run, name="hub request", daemon=True)
    thread.start()
    thread.join(SOON_S)
    if not outcome.done():
        raise Unavailable(f"the hub has not answered within {SOON_S:.0f} s")
    return outcome.result()
