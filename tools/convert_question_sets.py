"""Turn public data sets into folders of documents and questions, to measure answers from documents.

    python tools/convert_question_sets.py doc2dial_rc_val.csv.zip sets/doc2dial
    python tools/convert_question_sets.py open_retrieval_conversational_machine_reading/data sets/or-sharc
    python tools/convert_question_sets.py tests/gateway/answers/communities/association sets/association --clone protokolle

A file is read as doc2dial, a folder as OR-ShARC. With --clone, it is a community's questions, and the clone has its documents.
The same source always gives the same set.

- doc2dial, by Feng, Wan, Gunasekara, Patel, Joshi and Lastras (EMNLP 2020):
  ``data/doc2dial/v1.0.1/doc2dial_rc_val.csv.zip`` in github.com/doc2dial/sharedtask-dialdoc2021 at ``a4483c53``.
- OR-ShARC, by Gao et al. (arXiv:2102.08633), adapted from ShARC by Saeidi et al. (EMNLP 2018), CC BY-SA 3.0:
  ``data/`` in github.com/Yifan-Gao/open_retrieval_conversational_machine_reading at ``309c4ea3``.

Public agencies wrote the documents. People who saw them wrote and labelled the questions.
"""

from __future__ import annotations

import argparse
import ast
import csv
import io
import json
import re
import subprocess
import zipfile
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

SPLITS = ("tune", "test")
EVIDENCE_LENGTH = 120
WORD = re.compile(r"[a-z0-9]+")
POINTS_ELSEWHERE = re.compile(r"\b(this|these|those|the same)\b", re.IGNORECASE)

DOC2DIAL_ABOUT = {"community": "US public services", "today": "2021-03-01"}
DOC2DIAL_PAGES = 60
LONGEST_CSV_FIELD = 10_000_000
FEWEST_TOPIC_WORDS = 2
FEWEST_GROUNDING_WORDS = 4
SMALL_TALK = re.compile(
    r"a|about|afternoon|am|an|and|any|are|at|be|can|could|d|day|do|does|evening|for|get|give|good|have|hello|help|here"
    r"|hey|hi|how|i|if|in|info|information|is|it|know|like|looking|m|me|more|morning|my|need|of|on|or|please|questions?"
    r"|s|should|some|tell|that|the|there|to|want|was|we|what|when|where|who|will|with|would|yes|you|your"
)

SHARC_ABOUT = {"community": "Public benefits and taxes", "today": "2018-10-01"}
SHARC_QUESTION_FILES = ("open_retrieval_sharc_dev.json", "open_retrieval_sharc_test.json")
SHARC_RULES = 250
SHARC_RULES_WITH_QUESTION = 200
SENTENCE_END = re.compile(r"(?<=[a-z0-9)][.!?])\s+(?=[A-Z])")
LIST_MARKER = re.compile(r"^\s*(\*|\d+\.)\s+")


@dataclass
class Document:
    name: str
    text: str
    questions: dict[str, list[str]] = field(default_factory=dict)
    """The parts of the text that each question needs."""


def words(text: str) -> list[str]:
    return WORD.findall(text.casefold())


def is_heading(span: str) -> bool:
    return span.startswith("\n") and span.endswith("\n")


def stands_alone(question: str) -> bool:
    topic = [word for word in words(question) if not SMALL_TALK.fullmatch(word)]
    return len(topic) >= FEWEST_TOPIC_WORDS and not POINTS_ELSEWHERE.search(question)


def doc2dial_page(row: dict[str, str]) -> Document:
    """The page as Markdown. Its spans show where the headings are, but not their levels, nor the items of lists."""
    title = row["title"].rpartition("#")[0]
    text = f"# {title}\n\n"
    for span in ast.literal_eval(row["spans"]).values():
        text += f"\n\n## {span.strip()}\n\n" if is_heading(span) else span
    return Document(f"{row['domain']}/{'-'.join(words(title))}.md", re.sub(r" *\n\n+", "\n\n", text).strip())


def read_doc2dial(source: Path) -> list[Document]:
    """The pages on which most dialogues open with a question that stands alone, and is grounded in more than a heading."""
    csv.field_size_limit(LONGEST_CSV_FIELD)
    pages: dict[str, Document] = {}
    asked = set()
    with zipfile.ZipFile(source) as archive, archive.open(archive.namelist()[0]) as file:
        for row in csv.DictReader(io.TextIOWrapper(file, "utf-8", newline="")):
            question = row["question"].removeprefix("user:").strip()
            if not row["id"].endswith("_1") or not stands_alone(question) or tuple(words(question)) in asked:
                continue
            spans = ast.literal_eval(row["answers"])["spans"].values()
            needs = [span.strip() for span in spans if words(span) and not is_heading(span)]
            if len(words(" ".join(needs))) < FEWEST_GROUNDING_WORDS:
                continue
            if row["title"] not in pages:
                pages[row["title"]] = doc2dial_page(row)
            pages[row["title"]].questions[question] = needs
            asked.add(tuple(words(question)))
    # Several versions of a page have one name. Only one stays, or the splits would share their text.
    chosen: dict[str, Document] = {}
    for page in sorted(pages.values(), key=lambda page: (-len(page.questions), page.name)):
        chosen.setdefault(page.name, page)
    return list(chosen.values())[:DOC2DIAL_PAGES]


def parts_of_rule(text: str) -> list[str]:
    """Every sentence and bullet, without the headings."""
    parts = []
    for line in text.splitlines():
        if words(line) and not line.startswith("#"):
            parts.extend(SENTENCE_END.split(LIST_MARKER.sub("", line).strip()))
    return parts


def read_sharc(source: Path) -> list[Document]:
    """Rules with one question that stands alone and is asked of no other rule, then rules without a question."""
    rules_of: dict[str, set[str]] = defaultdict(set)
    for name in SHARC_QUESTION_FILES:
        for line in (source / name).read_text("utf-8").splitlines():
            row = json.loads(line)
            rules_of[row["question"].strip()].add(row["gold_snippet_id"])
    question_of: dict[str, str] = {}
    for question, rules in sorted(rules_of.items()):
        if len(rules) == 1 and stands_alone(question):
            question_of.setdefault(min(rules), question)
    asked: list[Document] = []
    others: list[Document] = []
    for rule, text in json.loads((source / "id2snippet.json").read_text("utf-8")).items():
        document = Document(f"rule-{int(rule):03}.md", text)
        if rule in question_of and parts_of_rule(text) and len(asked) < SHARC_RULES_WITH_QUESTION:
            document.questions[question_of[rule]] = parts_of_rule(text)
            asked.append(document)
        else:
            others.append(document)
    return (asked + others)[:SHARC_RULES]


def write_set(folder: Path, documents: list[Document], kind: str, about: dict[str, str]) -> None:
    """The documents take turns between the splits."""
    lines = []
    for number, document in enumerate(documents):
        path = folder / "docs" / document.name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(document.text + "\n", "utf-8")
        for question, needs in document.questions.items():
            row = {
                "kind": kind,
                "question": question,
                "document": document.name,
                "right": None,
                "evidence": max(needs, key=len)[:EVIDENCE_LENGTH],
                "needs": [[part] for part in needs],
                "reference": " ".join(needs),
                "split": SPLITS[number % len(SPLITS)],
            }
            lines.append(json.dumps(row, ensure_ascii=False) + "\n")
    (folder / "questions.jsonl").write_text("".join(lines), "utf-8")
    (folder / "set.json").write_text(json.dumps(about) + "\n", "utf-8")


def convert_community(source: Path, clone: Path, folder: Path) -> None:
    """Takes the documents from their commit in ``clone``, and replaces each range by its text."""
    about, texts = json.loads((source / "source.json").read_text("utf-8")), {}
    for name in about["files"]:
        command = ["git", "-C", str(clone), "cat-file", "blob", f"{about['commit']}:{name}"]
        read = subprocess.run(command, stdout=subprocess.PIPE, check=False)
        if read.returncode:
            raise SystemExit(f"expected a clone of {about['repository']} with the commit {about['commit']} in {clone}")
        path = folder / "docs" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(read.stdout)
        texts[name] = read.stdout.decode()

    def wordings(ranges: list[dict[str, Any]]) -> list[str]:
        return [texts[place["file"]][place["start"] : place["end"]] for place in ranges]

    lines = []
    for row in map(json.loads, (source / "questions.jsonl").read_text("utf-8").splitlines()):
        evidence = wordings(row.pop("evidence"))
        row |= {"needs": [evidence] if evidence else [], "outdated": wordings(row.get("outdated", []))}
        lines.append(json.dumps(row) + "\n")
    (folder / "questions.jsonl").write_text("".join(lines), "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "source", type=Path, help="doc2dial's ZIP file, OR-ShARC's folder data, or a folder with source.json"
    )
    parser.add_argument("output", type=Path, help="the folder for docs/, questions.jsonl and set.json")
    parser.add_argument("--clone", type=Path, help="a clone of the repository that source.json names")
    arguments = parser.parse_args()
    if not arguments.source.exists():
        parser.error(f"{arguments.source} does not exist")
    if arguments.clone:
        convert_community(arguments.source, arguments.clone, arguments.output)
    elif (arguments.source / "source.json").exists():
        parser.error("a folder with source.json needs --clone")
    elif arguments.source.is_dir():
        write_set(arguments.output, read_sharc(arguments.source), "conditional", SHARC_ABOUT)
    else:
        write_set(arguments.output, read_doc2dial(arguments.source), "fact", DOC2DIAL_ABOUT)


if __name__ == "__main__":
    main()
