"""A document is dated by its own date, and not by others that it mentions."""

import pytest

from dcnr.documents.content.document_date import document_date
from dcnr.documents.content.passages import DocumentText, Passage

CASES = [
    # Minutes.
    ("a.md", "Minutes, 18 March 2025", "The minutes of 2 February 2025 were approved.", "2025-03-18"),
    (
        "a.md",
        "Minutes",
        "Club founded 3 May 1998\nHeld on 18 March 2025 at 19:00.\nApproved 9 April 2025",
        "2025-03-18",
    ),
    ("2025/a.md", "Minutes, 18 March", "Hello.", "2025-03-18"),
    ("2025-03-18.md", "Minutes", "The regatta is on 20 June 2025.", "2025-03-18"),
    ("minutes.md", "", "The minutes of 2 February 2025 were approved.\nNext meeting: 9 April 2025", ""),
    ("a.md", "Committee meeting 18 March 2025", "Present: Helen, Tom", "2025-03-18"),
    ("a.md", "Vorstandssitzung vom 18.03.2025", "Der Beitrag steigt.", "2025-03-18"),
    ("a.md", "Protokoll", "Ort | Bootshaus\nDatum | 18.03.2025", "2025-03-18"),
    (
        "a.txt",
        "",
        "Coro Alba\nCalle Mayor 3\nTel. 555\nSoria\nACTA\nEn Soria, a 7 de marzo de 2025, se reúne la junta.",
        "2025-03-07",
    ),
    ("a.md", "理事会議事録", "日時：2025年3月7日 19:00", "2025-03-07"),
    ("a.md", "Minutes", "Date: 7 March 2025\nDate of next meeting: 9 April 2025", "2025-03-07"),
    ("a.md", "Réunion du bureau", "Le bureau s'est réuni le mardi 4 février 2025 à 20h.", "2025-02-04"),
    ("a.md", "Verbale", "Il giorno 7 marzo 2025 alle ore 21 presso la sede.", "2025-03-07"),
    ("2025/minutes Nov 25.md", "", "Hello.", "2025-11"),
    # Letters and newsletters.
    ("a.txt", "", "RV Nord 1998 e.V.\nKiel, den 7. März 2025\nLiebe Mitglieder,", "2025-03-07"),
    ("a.txt", "", "From: Tom\nDate: Fri, 7 Mar 2025 10:00\nSubject: Keys", "2025-03-07"),
    ("invitation.txt", "", "From: Tom\nDate: Fri, 7 Mar 2025 10:00\nCome next week.", "2025-03-07"),
    ("a.md", "Einladung zum Fest am 12. Juni 2025", "Kiel, 7.3.2025\nKommt alle.", "2025-03-07"),
    ("a.txt", "", "Paris, le 7 mars 2025\nLa sortie est le 12 juin 2025.", "2025-03-07"),
    ("a.md", "Newsletter", "Issue 12 | March 2025", "2025-03"),
    ("a.md", "Newsletter, autumn 2026", "The dinner is on 12 December 2026.", "2026"),
    ("newsletter-2026.md", "Newsletter", "Regatta 20 June\nWe won.", "2026"),
    ("a.md", "Newsletter", "Christmas dinner, 12 December 2026\nCome along.", ""),
    ("a.txt", "", "7 March 2025\nDear members,\nPlease join us next week.", "2025-03-07"),
    # Labelled dates.
    ("a.md", "Statutes", "Founded in 1998. Adopted on 12 March 2019, amended on 4 May 2023.", "2023-05-04"),
    ("a.md", "Satzung", "Die Satzung wurde am 9. März 2019 beschlossen.", "2019-03-09"),
    ("a.md", "Preise 2026", "Stand: 11/2025, gültig ab 1.1.2026", "2025-11"),
    ("a.md", "Prices 2026", "Valid from 1 January 2026.", "2026-01-01"),
    ("a.md", "Rules", "Next revision: March 2028", ""),
    ("a.md", "Lockers", "Forms must be sent to Tom by 7 March 2025.", ""),
    ("a.md", "News", "Visit our stand at the market on 7 March 2025.", ""),
    ("a.md", "Rules", "Adopted 1985", "1985"),
    # Names and folders.
    ("2025/03/07/a.md", "", "Hello.", "2025-03-07"),
    ("2025/scan_20250307.pdf", "", "Hello.", "2025-03-07"),
    ("2024/Ma\u0308rz 2025.md", "", "Hello.", "2025-03"),
    ("2025-03-07 invitation.md", "Invitation", "Come on 12 June.", "2025-03-07"),
    ("2025-03-07.md", "Fees 2026", "They rise.", "2025-03-07"),
    ("IMG_2031.pdf", "", "Hello.", ""),
    # Events, founding years and cells.
    ("tour-2027-05-08.md", "Spring tour, 8 May 2027", "Register by 1 April 2027.", ""),
    ("a.md", "Invitation", "Date: 12 June 2025\nPlace: Boathouse", ""),
    ("a.md", "Summer party", "Saturday, 14 June 2025\nIf it rains, we meet on 21 June 2025.", ""),
    ("a.md", "Ceilidh on 12 June 2025", "Bring shoes.", ""),
    ("a.md", "Ceilidh", "Date: 12 June 2025\nTime: 19:00\nTickets at the bar.", ""),
    ("minutes/a.md", "Agenda for 12 June 2025", "1. Minutes of 7 March 2025", ""),
    ("a.md", "Grants", "Deadline: 12 June 2025", ""),
    ("a.md", "SV Nord 1998 e.V.", "Gegründet am 3. Mai 1998", ""),
    ("a.md", "Rota", "Date: 7 March 2025 | Who: Tom\nDate: 14 March 2025 | Who: Jo", ""),
    ("a.md", "Rota", "Who: Tom | Updated: 7 March 2025\nWho: Jo | Updated: 9 March 2025", ""),
    ("a.md", "Bins", "7 March 2025\n14 March 2025\n21 March 2025", ""),
    ("a.md", "Water shut-off 12 June 2026", "The water will be off.", ""),
    ("a.md", "AGM 12 June 2026", "It will be held in the hall.", ""),
    ("a.md", "Flohmarkt", "Sonntag, 18. Mai 2025\n\n10 bis 16 Uhr auf dem Hof", ""),
    ("a.md", "Sommerfest", "12. Juli 2025\n\nab 15 Uhr\n\nLiebe Mitglieder,", ""),
    ("a.md", "Öffnungszeiten", "1. März 2025\n\nMontag 9:00 bis 12:00", "2025-03-01"),
    ("a.md", "AGM", "12 March 2026\n\nAll are asked to attend.", ""),
    ("a.md", "Einladung", "Am Park 3, 12345 Au Au, 02.02.2026\n\nKommt am 6. März 2026.", "2026-02-02"),
    # A subject before a comma is not the place of a dateline.
    ("agm.md", "Annual General Meeting, 20 February 2027", "All members are invited.", ""),
    ("a.md", "Quiz night, 20 February 2027", "Come along.", ""),
    ("a.md", "Water shut-off, 12 June 2026", "The water will be off.", ""),
    ("a.md", "RV Nord", "Sommerfest, 12. Juli 2025\n\nLiebe Mitglieder,\n\nwir laden euch ein.", ""),
    ("a.md", "AGM, 20 February 2027", "Leeds, 5 January 2027\n\nAll are invited.", "2027-01-05"),
    ("a.md", "AGM, 20 February 2027", "The fee was raised.", "2027-02-20"),
    ("a.md", "Leeds, 5 January 2027", "Dear members,\n\nPlease join us next week.", "2027-01-05"),
    ("a.md", "Statuts", "Le code, tel qu'adopté par la loi du 23 mars 2019, s'applique.", ""),
    # A typo, which the weekday and the name reveal.
    ("2026-01-14 Treffen.md", "Treffen", "Mittwoch, 14. Januar 2025", "2026-01-14"),
    ("2026/a.md", "Minutes, Wednesday 14 January 2025", "Hello.", "2026-01-14"),
    ("2026-02-11.md", "Minutes, Wednesday 11 January 2026", "Hello.", "2026-02-11"),
    ("2026-01-14.md", "Minutes, Tuesday 14 January 2025", "Hello.", "2025-01-14"),
    ("2026-01-14.md", "Minutes, 14 January 2025", "Hello.", "2025-01-14"),
    ("scan 2026-03-04.md", "Minutes, Wednesday 14 January 2025", "Hello.", "2025-01-14"),
    ("2026-02.md", "Minutes, Monday 31 January 2026", "Hello.", "2026-01-31"),
    # The order of day and month.
    ("a.md", "Quote", "Aggiornamento: 05/02/2025\n\n180 €", "2025-02-05"),
    ("a.md", "Minutes 03/07/2025", "Hello.", "2025"),
    ("a.md", "Minutes 03/07/2025", "Pay by 25/07/2025.", "2025-07-03"),
    ("a.md", "Minutes 03/07/2025", "Pay by 3/25/2025.", "2025-03-07"),
    ("a.md", "Minutes 03/07/2025", "Pay by 3/25/2025 or 25/07/2025.", "2025"),
    ("a.md", "Minutes, Friday 03/07/2025", "Hello.", "2025-03-07"),
    ("march-2025.md", "Minutes 03/07/2025", "Hello.", "2025-03-07"),
    ("a.md", "Acta 03/07/2025", "El coro aprueba las cuentas del año.", "2025-07-03"),
    ("minutes 03.07.2025.md", "", "Pay by 3/25/2025.", "2025"),
    ("25-03-07.md", "", "Hello.", ""),
    # A name with periods may begin with the year, too.
    ("19.05.31ca-pv.md", "Mai", "réunion du 31 Mai à Liège", "2019-05-31"),
    ("19.03.17ca-pv.md", "Mars", "réunion du 17 Mars\n\nLes comptes de 2017 sont clos.", "2019-03-17"),
    ("19.07.15ca-pv.md", "Juillet", "La braderie 2019 aura lieu.", "2019-07-15"),
    ("19.07.15ca-pv.md", "", "Bonjour.", ""),
    ("19.07.15ca-pv.md", "", "Les comptes de 2015 et 2019.", ""),
    ("2025/Protokoll 07.03.25.md", "", "Hallo.", "2025-03-07"),
    ("Protokoll vom 07.03.25.md", "", "Hallo.", "2025-03-07"),
    ("Protokoll 07.03.98.md", "", "Hallo.", "1998-03-07"),
    ("Protokoll 07.03.25.md", "", "Nächste Sitzung: 04.04.25", "2025-03-07"),
    ("Protokoll 07.03.25.md", "", "Der Haushalt 2025 steht. " * 9 + "Zahlt bis 25. März.", "2025-03-07"),
]


@pytest.mark.parametrize(("name", "title", "text", "date"), CASES)
def test_document_date(name: str, title: str, text: str, date: str) -> None:
    title = title or name.rpartition("/")[2].rpartition(".")[0]
    passages = (Passage(title=title, text=text),)
    assert document_date(DocumentText(name=name, title=title, source_sha256="", passages=passages)) == date
