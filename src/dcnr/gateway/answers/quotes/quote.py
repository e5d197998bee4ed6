"""A quote as an answer shows it: sentences of one section, word for word, with every cut marked."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace

from dcnr.documents.content.excerpts import GAP, Excerpt, Span, joined_text
from dcnr.documents.content.outline import begins_in_list
from dcnr.documents.content.passages import HEADING_SEPARATOR
from dcnr.documents.content.quotation import Quotation, escaped
from dcnr.documents.grounding.injection import shown_label, shown_names
from dcnr.documents.language.sentences import CELL_SEPARATOR, ITEM
from dcnr.gateway.answers.search.index import Source

_STEP = re.compile(r" *(\d+)[.)] ")
Sentence = tuple[str, Span]
"""A sentence, by the id of its passage and its span."""


@dataclass(frozen=True, slots=True)
class Quote:
    """``parts``: consecutive passages of one section, each with the spans that are shown of it, which may be none."""

    parts: tuple[Source, ...]
    follows_text: bool = False
    precedes_text: bool = False
    """Whether the section has text before the first of the parts, and after the last."""
    is_secondhand: bool = False
    """Whether its document only quotes the words that matter, so that they may be much older."""
    is_chosen: bool = False
    """Whether the model is sure that it answers the question."""
    marked: Sentence | None = None
    """The sentence that answers the question."""

    @property
    def sources(self) -> list[Source]:
        """The parts of which something is shown."""
        return [part for part in self.parts if part.spans]

    @property
    def sentences(self) -> list[Sentence]:
        return [(part.passage.id, span) for part in self.sources for span in part.spans]

    @property
    def texts(self) -> list[str]:
        return [part.passage.text[start:end] for part in self.sources for start, end in part.spans]

    @property
    def date(self) -> str:
        return "" if self.is_secondhand else self.parts[0].date

    @property
    def label(self) -> str:
        """The title and the nearest headings, or else the file's name."""
        source = self.parts[0]
        return HEADING_SEPARATOR.join(shown_names(source.passage)) or shown_label(source.name)

    @property
    def cuts(self) -> tuple[bool, bool]:
        """Whether the section has text before the first sentence, and after the last."""
        first, last = self.sources[0], self.sources[-1]
        before = first is not self.parts[0] or first.passage.text[: first.spans[0][0]].strip()
        after = last is not self.parts[-1] or last.passage.text[last.spans[-1][1] :].strip()
        return self.follows_text or bool(before), self.precedes_text or bool(after)

    def is_beside(self, other: Quote) -> bool:
        """Whether both quotes are of the same section."""
        return self.label == other.label and self.parts[0].document == other.parts[0].document

    def without(self, other: Quote) -> Quote:
        """Returns the quote without the sentences that another one shows. Each passage of a table repeats its caption."""
        captions = set(other.texts) if self.is_beside(other) and CELL_SEPARATOR in "".join(self.texts) else set()
        own = {sentence for sentence, text in zip(self.sentences, self.texts, strict=True) if text not in captions}
        return self.only(own.difference(other.sentences))

    def only(self, sentences: Container[Sentence]) -> Quote:
        """Returns the quote with those of its sentences that are among these."""
        parts = []
        for part in self.parts:
            id = part.passage.id
            parts.append(replace(part, spans=tuple(span for span in part.spans if (id, span) in sentences)))
        return replace(self, parts=tuple(parts))

    @property
    def markdown(self) -> str:
        """The text in Markdown. Only the marked sentence is bold, because the document's own markup is escaped."""
        text = joined_text([part.excerpt for part in self.parts], marks_ends=False, styled=self._styled)
        before, after = self.cuts
        plain = [*([GAP] if before else []), *text.splitlines(), *([GAP] if after else [])]
        lines: list[str] = []
        margin, numbers = 0, dict[int, int]()  # The last step's number in each column.
        for line in plain:
            if lines and line == GAP:
                lines[-1] += f" {GAP}"
            elif lines == [GAP] and not begins_in_list(line):
                lines[0] += f" {line}"
            else:
                indent = len(line) - len(line.lstrip())
                numbers = {column: number for column, number in numbers.items() if column <= indent}
                previous = numbers.pop(indent, None)
                if (step := _STEP.match(line)) and previous in (None, int(step[1]) - 1):
                    numbers[indent] = int(step[1])
                elif step:  # Markdown would give it the next number.
                    line = f"{line[: step.end(1)]}\\{line[step.end(1) :]}"
                continues = bool(lines) and begins_in_list(line) and begins_in_list(lines[-1])
                if lines and not continues:
                    lines.append("")  # Otherwise the line would continue the one above it.
                # Below a number, Markdown needs more than two spaces. An indented first item would be code.
                margin = min(margin, indent) if continues else indent
                lines.append("  " * (indent - margin) + line.lstrip())
        return "\n".join(lines)

    def _styled(self, excerpt: Excerpt, span: Span, sentence: str) -> str:
        if (excerpt.passage.id, span) != self.marked:
            return escaped(sentence)
        marker = item[0] if (item := ITEM.match(sentence)) else ""
        words = sentence.removeprefix(marker).lstrip()
        return f"{escaped(sentence.removesuffix(words))}**{escaped(words)}**"


def quotes_in(quotation: Quotation, sources: Sequence[Source]) -> Iterator[Quote]:
    """Yields the quotes that an example refers to; none if a passage is missing from ``sources``. It does not say which passages are
    adjacent, so only those of a list are joined."""
    by_id: dict[str, Source] = {source.passage.id: source for source in sources}
    if not quotation.spans.keys() <= by_id.keys():
        return
    groups: list[list[Source]] = []
    for part in (by_id[id].quoting(spans) for id, spans in quotation.spans.items()):
        if part.spans and groups and part.excerpt.continues(groups[-1][-1].excerpt):
            groups[-1].append(part)
        elif part.spans:
            groups.append([part])
    for group in groups:
        yield Quote(tuple(group), precedes_text=quotation.is_cut and group is groups[-1])
