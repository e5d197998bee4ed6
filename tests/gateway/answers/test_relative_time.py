"""A question and an answer that are relative to their day hold for that day, or for a week."""

import datetime

import pytest

from dcnr.gateway.answers.corrections.relative_time import is_outdated

WRITTEN = datetime.date(2026, 3, 10)
DAY = """Is the pool open tomorrow? | What's on this weekend? | Who has the key next Friday? | Ist heute Training? | Was ist nächste Woche?
| ¿Abre mañana? | C’est ouvert aujourd’hui ? | Qui vient la semaine prochaine ? | Si gioca domani? | Abre amanhã? | Wie kookt vanavond?
| Завтра есть тренировка? | 明天开门吗 | 내일 열어요? | พรุ่งนี้เปิดไหม"""
PERIOD = """When is the next meeting? | When is the next regatta? | What is the fee this year? | Was kostet es dieses Jahr? | Quanto costa quest'anno?
| ¿Cuándo es la próxima reunión? | Какой взнос в этом году? | 今年の会費はいくらですか"""
TIMELESS = """What is next to the lathe? | How long does training last? | Is it open at the weekend? | Wer darf hier parken? | Ist am Morgen offen?
| ¿Abre por la mañana? | Сколько стоит завтрак? | What is the fee for a year? | What is on 11 March?"""


def days_served(question, answer="Yes.", written=WRITTEN):
    return sum(not is_outdated(question, answer, written, written + datetime.timedelta(days)) for days in range(10))


@pytest.mark.parametrize(("questions", "days"), [(DAY, 1), (PERIOD, 7), (TIMELESS, 10)], ids=["day", "period", "none"])
def test_a_question_holds_as_long_as_its_words_mean_the_same(questions, days):
    assert [question for question in questions.split("|") if days_served(question) != days] == []


@pytest.mark.parametrize(
    "answer",
    ["On the last Friday of each month.", "Am letzten Freitag im Monat.", "In the last week of May.", "Montag Morgen."],
)
def test_a_recurring_day_does_not_expire(answer):
    assert days_served("When is the last entry?", answer) == 10


def test_the_answer_counts_too_and_a_period_ends_with_the_month():
    answers = "Tomorrow at 7.", "At the next board meeting.", "Next, press the button."
    assert [days_served("When?", answer) for answer in answers] == [1, 7, 10]
    assert days_served("What is the fee this year?", written=datetime.date(2026, 12, 30)) == 2
