"""Dates are found in their usual spellings, also in folded text, and other numbers are not."""

import pytest

from dcnr.documents.language.dates import find_dates, month_number
from dcnr.documents.language.folding import fold_for_search
from dcnr.documents.language.words import load

SPELLINGS = {
    (
        2025,
        3,
        7,
    ): """7 March 2025; March 7, 2025; Mar. 7th 2025; the 7th of March, 2025; 7-Mar-25; 7 Mar '25; 07MAR2025; 7. MÄRZ 2025;
        7.März 2025; 7_maerz_2025.pdf; 7 de marzo del 2025; 7º de março de 2025; 7 mars 2025; 7 mrt. 2025; 7 марта 2025 г.; «7» марта 2025;
        7 marca 2025 r.; 7. března 2025; 7 Mart 2025'te; 7:e mars 2025; 7. maaliskuuta 2025; ٧ آذار ٢٠٢٥; 7 במרץ 2025; ७ मार्च २०२५;
        7 Μαρτίου 2025; 于2025年3月7日; ２０２５年３月７日; 令和7年3月7日; 2025년 3월 7일; 2025-03-07T10:00; 2025/3/7; a_2025_03_07_v2.md;
        scan20250307.pdf; 7.3.2025; 7. 3. 2025; 07.03.25; vom 7.3.25; 2025-Mar-07; 7\u00a0March\n2025; 5-7 March 2025; March 7-9, 2025;
        On 7 March 2025 members voted; Fee 20 € 7 March 2025; Meeting 4 March 7, 2025; 7.3.2025 € 20; 7.3.2025,18:00""",
    (2025, 3, 18): "3/18/2025; 18/3/25; 3.18.2025; 18-03-2025; Sitzung 18.3.25; 18_03_2025",
    (
        2025,
        3,
        0,
    ): "March 2025; 2025-03; 03/2025; в марте 2025; w marcu 2025; 2025年3月; 2025 March; marzo de 2025; No. 4 March 2025",
    (2025, 5, 0): "May 2025; Mayıs 2025; май 2025; mag. 2025",
    (
        0,
        5,
        12,
    ): """12 May; May 12; on 12 May we row; 12 May at noon; 12th May races; am 12.5. um 9; le 12 mai; 5月12日; 12. Mai 19:30;
        12 May 2000 euros""",
    (0, 2, 29): "29 February",
}
NO_DATES = """Members under 16 may row; Only 2 may go; May 3 guests come?; In 2025 may I vote?; 3 out of 4; set 2; Haben Sie 2 Boote?; Ask Marco 2 times;
    Jan 0151 555; It costs 12.05.; 1.250,00 €; €2025.03; 10.30-12.00; um 10.05.; 10:05:12; version 1.2.10; v10.11.12; Python 3.11.12; § 4.2.10;
    4.2.10 Fees; section 10.11.12; 06.12.10.11.12; 01-02-03-04-05; Tel. 20250307; +45 20250307; 0151 2025 03 07; 030/2025-03; 10.10.10.10; 24/7; 1/2 hour;
    2026/27; 2011-12; 31.02.2025; 29 February 2025; 2025-13-01; 2025; March; 3个月; im März 20 Euro; in March 12 boats sank; ab20250307f3; Nr. 03/2025"""


@pytest.mark.parametrize("date", SPELLINGS)
def test_spellings(date: tuple[int, int, int]) -> None:
    texts = [form for text in SPELLINGS[date].split(";") for form in (text, fold_for_search(text))]
    assert [text for text in texts if [one.readings for one in find_dates(text)] != [(date,)]] == []


def test_other_numbers_are_no_dates() -> None:
    assert [text for text in NO_DATES.split(";") if find_dates(text) or find_dates(fold_for_search(text))] == []


def test_an_ambiguous_date_has_both_readings() -> None:
    (mention,) = find_dates("03/07/2025")
    assert mention.readings == ((2025, 7, 3), (2025, 3, 7))
    assert (mention.year, mention.month, mention.day) == (2025, 7, 3)


def test_spans_are_those_of_the_given_text() -> None:
    text = "Straße İ ﬁ… 7 March-25 April, March 3 April 5, 1.3.2025-4.3.2025"
    spans = [text[one.start : one.end] for one in find_dates(text)]
    assert spans == ["7 March", "25 April", "March 3", "April 5", "1.3.2025", "4.3.2025"]


def test_no_month_is_another_one_in_another_language() -> None:
    for languages in load("months").values():
        for months in languages.values():
            for number, forms in enumerate(months.split(", "), 1):
                for form in forms.split("/"):
                    assert [one.month for one in find_dates(fold_for_search(f"7 {form} 2025"))] == [number], form


def test_month_number_takes_only_full_names() -> None:
    assert [month_number(word) for word in ("MÄRZ", "marz", "października", "mar", "")] == [3, 3, 10, 0, 0]
