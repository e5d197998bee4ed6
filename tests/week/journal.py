"""What a run has done and measured. It is saved after each phase, so that a run can continue there. Times are Unix times."""

import json
import time
from dataclasses import asdict, dataclass


@dataclass(slots=True, kw_only=True)
class Question:
    phase: str
    begun: float
    ended: float = 0.0
    first_token_s: float = 0.0
    prompt_tokens: int = 0
    computed_tokens: int = 0
    """Tokens of the prompt that were not in the prefix cache."""
    error: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Phase:
    name: str
    duration_s: float
    pnode: dict[str, int]
    """The bytes of each process of the founder's PNode, when their sum was largest."""
    server: dict[str, int]
    """The same for the server."""


class Journal:
    def __init__(self, folder):
        self._file, self._log = folder / "journal.json", folder / "progress.log"
        saved = json.loads(self._file.read_text()) if self._file.exists() else {}
        self.phases = [Phase(**phase) for phase in saved.get("phases", ())]
        self.questions = [Question(**question) for question in saved.get("questions", ())]
        self.notes = saved.get("notes", {})
        """What later phases and the figures need, such as links and keys."""
        self.phase = "start"
        """The name of the running phase."""

    def has(self, name):
        return any(phase.name == name for phase in self.phases)

    def save(self):
        content = {"phases": self.phases, "questions": self.questions, "notes": self.notes}
        self._file.write_text(json.dumps(content, default=asdict, indent=1))

    def say(self, text):
        line = f"{time.strftime('%H:%M:%S')} [{self.phase}] {text}"
        print(line, flush=True)  # noqa: T201
        with self._log.open("a") as log:
            log.write(f"{line}\n")
