"""Draws what three people do in two tabs each, and has the checker look after each step."""

import itertools
import random
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from dcnr.community.people.directory import KEY_PREFIX
from dcnr.devtools.sim.violation import Violation
from dcnr.protocol import messages as m
from tests.gateway.dashboard.oldest_safari import REMOVE_NEWER_FUNCTIONS
from tests.gateway.dashboard.random_use.checker import Checker
from tests.gateway.dashboard.test_join_page import PHONE, Watched
from tests.gateway.serving import Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import KEYED
from tests.orchestrator.test_join_links import confirm, join, link
from tests.orchestrator.test_people import submit

PEOPLE = "Eve", "Max", "Zoe"
ORGANIZER = "Eve"
FAULTS = "offline", "lost reply", "late reply", "late request"
_ACTIONS = {
    "Approve": "approve",
    "Undo": "undo",
    "Reopen": "reopen",
    "Confirm": "confirm",
}
"""The actions of the buttons that act at once, by their labels."""
_DIALOGS = {"Reject": "reject", "Withdraw": "withdraw", "Remove": "remove", "Delete text": "delete"}
"""The actions of the buttons that ask first. The dialog's button has the same label."""
_REASONS = "Wrong", "Private information"


@dataclass(frozen=True)
class Course:
    """The people who act, each with the views among which they choose, and the faults of their connections."""

    views: dict
    faults: tuple = FAULTS


_MEMBERS_VIEWS = "chat", "examples", "review", "review", "review"
_ORGANIZERS_VIEWS = "review", "organize/documents", "organize/documents", "organize/people"
EVERYTHING = Course({name: _ORGANIZERS_VIEWS if name == ORGANIZER else _MEMBERS_VIEWS for name in PEOPLE})


@dataclass(eq=False)
class Tab:
    name: str
    page: object
    view: str
    screen: dict = field(default_factory=dict)
    fault: str = ""
    action: str = ""
    """The action that the open dialog asks about."""
    unsent: list = field(default_factory=list)
    """The (action, item) pairs that were asked for while no request could leave."""
    submitting: str = ""
    """The item whose submission the open dialog has begun."""

    async def do(self, script, *arguments):
        """Calls a function of ``tab.js``."""
        return await self.page.evaluate(f"(given) => tab.{script}(...given)", arguments)

    async def look(self, *, polls):
        self.screen = await self.page.evaluate(f"tab.{'poll()' if polls else 'pass(0)'}.then(tab.screen)")


class Script:
    def __init__(self, seed, orchestrator, tabs, course):
        self.draw, self._orchestrator, self._tabs, self._course = random.Random(seed), orchestrator, tabs, course
        self.checker = Checker(orchestrator.store.objects)
        self.counts, self.trace, self._numbers = Counter(), [], itertools.count(1)
        self._questions = {name: [] for name in PEOPLE}
        self._submitted = set()
        """The items whose submission a tab has confirmed. A cancel in the other tab must leave them alone."""

    async def run(self, steps):
        tab = self._tabs[0]
        for _ in range(steps):
            if self.draw.random() < (0.15 if tab.screen["dialog"] or tab.fault else 0.4):
                tab = self.draw.choice(self._tabs)
                await tab.look(polls=False)  # It has not polled, so it may show what others have changed.
            await self._step(tab)
            await self._check(tab)
        for tab in self._tabs:
            await self._heal(tab)
            await self._check(tab)

    async def _check(self, tab):
        await tab.look(polls=True)
        self.checker.follow_store()
        self.checker.check_any_screen(tab.name, tab.screen)
        if not tab.fault:
            self.checker.check_connected_screen(tab.name, tab.screen)
        if tab.submitting and not tab.screen["dialog"]:
            self._submitted.add(tab.submitting)
            self.checker.canceled.discard(tab.submitting)
            tab.submitting = ""
        if not any(other.fault for other in self._tabs if other.name == tab.name):
            self.checker.check_canceled(tab.name)
        if lost := [item for item in self._questions[tab.name] if f"{item}?" not in tab.screen["stored"]]:
            raise Violation("TextLost", f"the chat of {tab.name} has lost {lost[0]}")

    def _note(self, tab, kind, *details):
        self.counts[kind] += 1
        self.trace.append(" ".join((f"{tab.name}/{self._tabs.index(tab) % 2}", tab.view, kind, *details)))

    async def _step(self, tab):
        chance = self.draw.random()
        if tab.fault and chance < 0.25:
            return await self._heal(tab)
        if chance > 0.96:
            return await self._reload(tab)
        if tab.screen["dialog"]:
            return await self._answer_dialog(tab)
        stays = chance < (0.5 if tab.view in ("chat", "examples") else 0.85)
        if stays and await getattr(self, f"_use_{tab.view.rpartition('/')[2]}")(tab):
            return None
        self._leave(tab)
        tab.view = self.draw.choice([view for view in self._course.views[tab.name] if view != tab.view] or ["help"])
        self._note(tab, "navigation")
        return await tab.page.evaluate("(view) => { location.hash = `#/${view}` }", tab.view)

    # --- what happens to a tab ---

    async def _heal(self, tab):
        self._note(tab, "heals")
        tab.fault, tab.unsent = "", []
        await tab.do("heal")

    async def _reload(self, tab):
        self._note(tab, "reload")
        self._leave(tab)
        tab.fault = ""
        await tab.page.reload()

    def _leave(self, tab):
        """Cancels what a tab is doing. What has not left it must never happen, and a submission is taken back in any case."""
        self.checker.asked.subtract(tab.unsent)
        if tab.submitting and not (tab.submitting in self._submitted and self.checker.is_stored(tab.submitting)):
            self.checker.canceled.add(tab.submitting)
            self.checker.asked["withdraw", tab.submitting] += 1
        tab.unsent, tab.submitting = [], ""

    async def _tap(self, tab, label, item, action=""):
        """Taps a button once or twice. Before one that writes, the connection may fail."""
        if action and not tab.fault and self.draw.random() < 0.3:
            tab.fault = self.draw.choice(self._course.faults)
            self._note(tab, tab.fault)
            await tab.do("fail", tab.fault)
        if action:
            self.checker.asked[action, item] += 1
        if action and tab.fault == "offline":
            tab.unsent.append((action, item))
        count = 2 if action and self.draw.random() < 0.4 else 1
        self._note(tab, "double tap" if count == 2 else "tap", label, item)
        await tab.do("tap", label, item, count)

    async def _tap_any(self, tab, *labels):
        """Taps one of the buttons with these labels. Returns whether there was one."""
        if not (buttons := [button for button in tab.screen["buttons"] if button[0] in labels]):
            return False
        label, item = self.draw.choice(buttons)
        tab.action = _DIALOGS.get(label) or _ACTIONS.get(label, "")
        if item.startswith("newcomer") and label == "Undo":
            tab.action = "unconfirm"
        await self._tap(tab, label, item, tab.action if label in _ACTIONS else "")
        return True

    # --- what a person does in each view; each returns whether there was something ---

    async def _use_help(self, tab):
        return False

    async def _use_review(self, tab):
        while self.checker.submissions.counts["pending"] < 3:  # A fourth member submits from elsewhere.
            self.checker.asked["submit", item := f"item-{next(self._numbers)}"] += 1
            self._orchestrator.ask(submit("Ana", f"{item}?"))
            self.checker.follow_store()
        return await self._tap_any(tab, "Approve", self.draw.choice(("Reject", "Undo", "Skip")), "Look again")

    async def _use_documents(self, tab):
        return await self._tap_any(
            tab, *self.draw.choice((["Reopen"], ["Remove", "Reopen"], ["Remove", "Delete text"]))
        )

    async def _use_people(self, tab):
        for _ in range(2 if self.draw.random() < 0.3 else 0):
            self._orchestrator.ask(join(f"newcomer-{next(self._numbers)}", "second"))
        return await self._tap_any(tab, "Confirm", "Undo")

    async def _use_examples(self, tab):
        if self.draw.random() < 0.25:
            return await self._tap_any(tab, "Withdraw")
        if not tab.screen["answer"]:
            item = f"item-{next(self._numbers)}"
            await tab.do("type", "textarea[name=question]", f"{item}?")
            await self._type(tab, "textarea[name=answer]", item)
        tab.action = "submit"
        await self._tap(tab, "Preview", "")
        return True

    async def _use_chat(self, tab):
        if tab.fault:
            return False
        item = f"item-{next(self._numbers)}"
        await tab.do("type", ".composer textarea", f"{item}?")
        await self._tap(tab, "Send", "")
        self._questions[tab.name].append(item)
        await self._check(tab)
        await self._tap(tab, "Write a better one", item)
        await self._type(tab, "dialog textarea", item)
        tab.action = "submit"
        return True

    async def _type(self, tab, selector, item):
        await tab.do("type", selector, f"typed {item}.")
        self.checker.typed[tab.name].add(item)

    async def _answer_dialog(self, tab):
        items = dict(tab.screen["buttons"])
        confirming = [label for label in items if label in (*_DIALOGS, *_ACTIONS, "Submit")]
        reasons = [label for label in items if label in _REASONS]
        if self.draw.random() < (0.6 if tab.fault else 0.1) or not (confirming or reasons):
            label = "Cancel" if "Cancel" in items else "Close"
            self._leave(tab)
            if tab.view == "chat":
                self.checker.typed[tab.name].discard(items[label])
            return await self._tap(tab, label, items[label])
        label = self.draw.choice(confirming or reasons)
        if tab.action == "submit":
            tab.submitting = items[label]
            self.checker.canceled.discard(items[label])
        only_chooses = tab.action == "delete" and label in _REASONS
        return await self._tap(tab, label, items[label], "" if only_chooses else tab.action)


class CountedCalls(Calls):
    def __init__(self):
        super().__init__()
        self.outcomes = Counter()

    async def document(self, message, kind=None):
        reply = await super().document(message, kind)
        self.outcomes[reply.get("outcome")] += 1
        return reply


async def run_seed(chromium, seed, steps, course=EVERYTHING):
    """Returns how often each kind of move, outcome and change has occurred. Raises :class:`Violation`, with the last moves as a note."""
    calls, tabs, errors = CountedCalls(), [], []
    requests = link("second", uses=100, valid_s=3600), join("Zoe"), *map(confirm, PEOPLE)
    for request in (*requests, m.SetOrganizer(name=ORGANIZER, organizer=True)):
        calls.orchestrator.ask(request)
    model = Model(context=4096, piece_tokens=50)
    async with AsyncExitStack() as stack:
        url = await stack.enter_async_context(served(model, KEYED, Watched(), calls, person_requests_per_minute=10**6))
        for name in course.views:
            context = await stack.enter_async_context(await chromium.new_context(viewport=PHONE))
            await context.add_init_script(Path(__file__).with_name("tab.js").read_text() + REMOVE_NEWER_FUNCTIONS)
            context.on("weberror", lambda error: errors.append(error.error))
            await context.add_init_script(f"if (location.host) localStorage['dcnr-key'] = '{KEY_PREFIX}{name}'")
            for view in course.views[name][0], course.views[name][-1]:
                tabs.append(tab := Tab(name, await context.new_page(), view))
                await tab.page.goto(f"{url}/#/{view}")
                await tab.look(polls=True)
        script = Script(seed, calls.orchestrator, tabs, course)
        try:
            await script.run(steps)
        except Exception as error:
            error.add_note(
                "\n".join([f"seed {seed}, {len(script.trace)} moves:", *script.trace[-25:], *map(str, errors)])
            )
            raise
    assert errors == []
    return script.counts + calls.outcomes + Counter(action for action, _ in script.checker.happened.elements())
