"""The orchestrator's events, as `dcnr events` prints them on the founder's laptop."""

import json


class Events:
    def __init__(self, machine, journal):
        self._command, self._journal, self._events = machine.start("dcnr events --follow --json"), journal, []

    def read(self):
        """Reads the new events, and prints them as progress."""
        assert self._command.process.poll() is None, self._command.screen
        *complete, _ = self._command.output.split("\n")
        for event in map(json.loads, complete[len(self._events) :]):
            self._events.append(event)
            self._journal.say(f"event {event['kind']}: {event['text'] or event['data']}"[:300])

    def close(self):
        self._command.process.kill()

    def since(self, unix_s, kind):
        return [event for event in self._events if event["kind"] == kind and event["unix_s"] >= unix_s]
