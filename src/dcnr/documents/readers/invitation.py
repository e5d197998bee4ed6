"""Reads the calendar entry of an invitation (iCalendar, RFC 5545), which a mail program shows above the mail's text."""

from __future__ import annotations

import datetime
from collections.abc import Iterator

from icalendar import Calendar, Event

from dcnr.documents.readers.doubts import LEFT_OUT
from dcnr.documents.readers.passages import Block, Extracted

_UNREAD = f"{LEFT_OUT}calendar entries"


def read_invitation(text: str, body: str) -> Extracted:
    """Returns each event as a row, and its description unless the mail's ``body`` has the same words."""
    try:
        calendar = Calendar.from_ical(text)
        is_canceled = str(calendar.get("METHOD", "")).upper() == "CANCEL"
        blocks = [block for event in calendar.events for block in _blocks(event, body, is_canceled=is_canceled)]
    except (ValueError, TypeError, AttributeError):
        return Extracted([], note=_UNREAD)
    is_whole = blocks and not calendar.todos and not any(event.errors for event in calendar.events)
    return Extracted(blocks, note="" if is_whole else _UNREAD)


def _blocks(event: Event, body: str, *, is_canceled: bool) -> Iterator[Block]:
    is_canceled = is_canceled or str(event.get("STATUS", "")).upper() == "CANCELLED"
    fields = {
        "Canceled event" if is_canceled else "Event": event.get("SUMMARY") or "untitled",
        "When": _period(event) if "DTSTART" in event else "",
        "Repeats": ", ".join(rule.to_ical().decode() for rule in event.rrules),
        "Also on": ", ".join(_moment(start) for start, _ in event.rdates),
        "Except": ", ".join(map(_moment, event.exdates)),
        "Where": event.get("LOCATION"),
        "Link": event.get("URL"),
    }
    # As one row, the time and place are never excerpted without their event.
    yield Block(" | ".join(f"{name}: {' '.join(str(value).split())}" for name, value in fields.items() if value))
    description = str(event.get("DESCRIPTION", ""))
    if not set(description.split()) <= set(body.split()):
        yield Block(description)


def _period(event: Event) -> str:
    start, end = event.start, event.end
    if not isinstance(end, datetime.datetime):
        end -= datetime.timedelta(days=1)  # The end of whole days is exclusive.
    return _moment(start) if end <= start else f"{_moment(start)} to {_moment(end)}"


def _moment(moment: datetime.date) -> str:
    if isinstance(moment, datetime.datetime):
        return f"{moment:%Y-%m-%d %H:%M} {moment.tzname() or ''}".strip()
    return moment.isoformat()
