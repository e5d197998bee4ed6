"""What the people have asked for, and the invariants between that, their screens and the store. Methods raise :class:`Violation`."""

import json
import re
from collections import Counter, defaultdict

from dcnr.community.people.directory import Directory
from dcnr.community.people.log import text_key
from dcnr.community.people.submissions import Submissions
from dcnr.devtools.sim.violation import Violation
from tests.devtools.sim.standbys.durability import replayed
from tests.gateway.dashboard.catalog import CATALOG

ITEM = re.compile(r"(?:item|newcomer)-\d+")
_OUTCOMES = {"Removed:": "remove", "Reopened:": "reopen", "Text deleted:": "delete", "Confirmed": "confirm"}
"""The actions that a page reports as done, by the beginning of its sentence."""


class Checker:
    """An item is the question of an example, such as ``item-7``, or a newcomer's name. The answer typed for it is ``typed item-7``."""

    def __init__(self, objects):
        self._objects, self._read = objects, set(objects)
        self.submissions, self.directory = Submissions(), replayed(Directory(), objects)
        self.asked = Counter()
        """How often each (action, item) was asked for, and has not happened yet."""
        self.happened = Counter()
        self.typed = defaultdict(set)
        """The items whose answer each person has typed, and has neither discarded nor seen submitted."""
        self.canceled = set()
        """The items whose submission was canceled, and not asked for again."""
        self._items, self._ids = {}, {}

    def follow_store(self):
        """Checks that somebody has asked for each new log entry."""
        entries = sorted(
            key for key in self._objects.keys() - self._read if "/submissions/" in key or "/directory/" in key
        )
        self._read.update(entries)
        self.submissions, self.directory = replayed(Submissions(), self._objects), replayed(Directory(), self._objects)
        for key in entries:
            for change in self._changes(json.loads(self._objects[key])):
                if self.asked[change] < 1:
                    raise Violation("Unasked", f"nobody has asked to {change[0]} {change[1]}")
                self.asked[change] -= 1
                self.happened[change] += 1

    def _changes(self, entry):
        match entry["do"]:
            case "submit":
                for id, _ in entry["texts"]:
                    # A text that is gone already was canceled within this step.
                    if found := ITEM.search(self._objects.get(text_key(id), b"").decode()):
                        self._items[id], self._ids[found[0]] = found[0], id
                        yield "submit", found[0]
            case "withdraw":
                yield from (("withdraw", self._items[id]) for id in entry["ids"] if id in self._items)
            case "review":
                if "private" in entry:  # That is all that a removal would do.
                    self.happened["remove", self._items[entry["id"]]] += 1
                yield "approve" if entry["approve"] else "reject", self._items[entry["id"]]
            case "undo" | "remove" | "reopen" | "delete":
                yield entry["do"], self._items[entry["id"]]
            case "add" | "unconfirm":
                yield "confirm" if entry["do"] == "add" else "unconfirm", self.directory.people[entry["person"]].name

    def _submission(self, item):
        return self.submissions.by_id.get(self._ids.get(item))

    def is_stored(self, item):
        return item in self._ids and self._submission(item).status != "withdrawn"

    def _status(self, item):
        submission = self._submission(item)
        is_private = submission.status == "rejected" and submission.id in self.submissions.private
        return CATALOG[f"submission.{'private' if is_private else submission.status}"]["en"]

    def check_any_screen(self, name, screen):
        """Checks what holds whatever the connection does: typed text is kept, and no action is reported that has not happened."""
        for item in self.typed[name]:
            was_taken_back = self.happened["delete", item] or (
                self.happened["withdraw", item] and item not in self.canceled
            )
            if not (f"typed {item}." in screen["stored"] or self.is_stored(item) or was_taken_back):
                raise Violation("TextLost", f"what {name} has typed for {item} is nowhere")
        for text in screen["outcomes"]:
            for beginning, action in _OUTCOMES.items():
                if text.startswith(beginning) and (item := ITEM.search(text)) and not self.happened[action, item[0]]:
                    raise Violation("FalseClaim", f"{name} reads {text!r}")

    def check_connected_screen(self, name, screen):
        """Checks that a page which has reached the server shows what the store has."""
        person = self.directory.by_name(name).id
        claims = [(item, text, self._status(item)) for item, text in screen["submissions"] if item]
        for item, text in screen["reviews"]:
            if item and self.is_stored(item):
                verdict = self._submission(item).reviews.get(person)
                claims += [(item, text, f"Now: {self._status(item)}")]
                claims += [(item, text, {True: "Approved an", False: "Rejected an", None: "no review"}[verdict])]
        for item, text in screen["chat"]:
            if "Your answer." in text:
                is_pending = self._submission(item).status == "pending"
                claims.append((item, text, "Submitted for review" if is_pending else self._status(item)))
        for item, labels in screen["people"]:
            if item:
                claims.append((item, labels, "Confirm" if self.directory.by_name(item).unconfirmed else "New link"))
        for item, shown, true in claims:
            if true not in shown:
                raise Violation("FalseClaim", f"{name} reads {shown!r} about {item}, and not {true!r}")

    def check_canceled(self, name):
        """Checks the store when all of a person's connections work, and one of her pages has polled."""
        person = self.directory.by_name(name).id
        stored = [
            item for item in sorted(self.canceled) if self.is_stored(item) and self._submission(item).author == person
        ]
        if stored:
            raise Violation("CanceledStays", f"{stored[0]} was canceled, and is stored")
