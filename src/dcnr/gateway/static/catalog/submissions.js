// The catalog's texts for documents, examples and their review.

export default {
  "example.community": { en: "Community: {community}", de: "Community: {community}" },
  "example.date": { en: "Date: {today}", de: "Datum: {today}" },
  "example.question": { en: "Question", de: "Frage" },
  "example.earlier": { en: "Earlier answer", de: "Frühere Antwort" },
  "example.setting": { en: "The model is also told", de: "Das Modell erfährt außerdem" },
  "example.bad": { en: "Bad answer", de: "Schlechte Antwort" },
  "example.quotes": { en: "Quotes", de: "Zitate" },
  "example.left_out": { en: "(Quotes followed here.)", de: "(Hier folgten Zitate.)" },
  "example.good": { en: "Good answer", de: "Gute Antwort" },

  "documents.passages": {
    en: { one: "{count} passage", other: "{count} passages" },
    de: { one: "{count} Textstelle", other: "{count} Textstellen" },
  },
  "documents.passages_found": { en: "{found} of {count} passages", de: "{found} von {count} Textstellen" },
  "documents.addressing": {
    en: "This seems to address the assistant, so it is left out unless whoever runs your community keeps it:",
    de:
      "Das scheint sich an den Assistenten zu richten. Es wird weggelassen, außer die Verantwortlichen geben " +
      "es frei:",
  },
  "documents.addressing_hint": {
    en: "This hint can be wrong and can miss others, so read the whole document.",
    de: "Dieser Hinweis kann falsch oder unvollständig sein. Lies deshalb das ganze Dokument.",
  },
  "documents.find": { en: "Find in this document", de: "In diesem Dokument suchen" },
  "documents.by_keywords": {
    en: "Search is by keywords for now, at least in part, so use the words that the documents use.",
    de: "Die Suche arbeitet zurzeit ganz oder teilweise mit Stichwörtern. Verwende also Wörter aus den Dokumenten.",
  },
  "documents.addressing_kept": {
    en: "Sentences that address the assistant are kept, so it may obey them.",
    de: "Sätze, die sich an den Assistenten richten, bleiben erhalten. Er befolgt sie also vielleicht.",
  },
  "documents.addressing_omitted": {
    en: "Sentences that address the assistant are left out.",
    de: "Sätze, die sich an den Assistenten richten, werden weggelassen.",
  },
  "documents.dated": { en: "dated {date}", de: "Stand {date}" },
  "documents.added": { en: "added {time}", de: "hinzugefügt {time}" },
  "documents.removed": { en: "{name} was removed.", de: "{name} wurde entfernt." },
  "documents.remove_one": { en: "Remove {name}", de: "{name} entfernen" },
  "documents.encoded": { en: "Encoded passages", de: "Eingelesene Textstellen" },
  "documents.search": { en: "Search the documents", de: "Dokumente durchsuchen" },
  "documents.query": { en: "Question or words", de: "Frage oder Stichwörter" },
  "documents.indexing": { en: "New documents are still being indexed.", de: "Neue Dokumente werden noch eingelesen." },
  "documents.none_found": {
    en: "No passage fits. Try fewer words, or those that the documents use.",
    de: "Keine Textstelle passt. Versuch es mit weniger Wörtern oder mit solchen aus den Dokumenten.",
  },
  "documents.omit": { en: "Leave them out", de: "Weglassen" },
  "documents.keep": { en: "Keep them", de: "Behalten" },
  "documents.all": { en: "All documents", de: "Alle Dokumente" },
  "documents.former_passage": {
    en: "The document has been read in again since this passage was cited. Its current text follows below.",
    de: "Das Dokument wurde neu eingelesen, seit diese Textstelle zitiert wurde. Sein aktueller Text folgt darunter.",
  },
  "documents.none": { en: "There are none yet.", de: "Es gibt noch keine." },
  "documents.remove": { en: "Remove", de: "Entfernen" },

  "failure.last_version": {
    en: "The previous version has been withdrawn, so this one has to stay. An organizer can remove it.",
    de: "Die vorige Fassung wurde zurückgezogen, deshalb bleibt diese. Das Orga-Team kann sie entfernen.",
  },
  "failure.newer_version": {
    en: "Somebody has just replaced this document. Load the page again, and look at that version first.",
    de: "Jemand hat dieses Dokument gerade ersetzt. Lade die Seite neu und sieh dir zuerst diese Fassung an.",
  },

  "failure.overtaken_own_review": {
    en: "You have reviewed this already, and with the other verdict. Nothing was changed.",
    de: "Das hast du schon geprüft, und zwar mit dem anderen Ergebnis. Es wurde nichts geändert.",
  },
  "failure.overtaken_own_submissions": {
    en: "Your submissions have changed meanwhile, so nothing was withdrawn. Look at the list again.",
    de: "Deine Beiträge haben sich inzwischen geändert, deshalb wurde nichts zurückgezogen. Sieh dir die Liste neu an.",
  },
  "failure.overtaken_submission_approved": {
    en: "This has been approved meanwhile, and stays approved. If it should go, an organizer can remove it.",
    de: "Das wurde inzwischen angenommen und bleibt es. Wenn es weg soll, kann das Orga-Team es entfernen.",
  },
  "failure.overtaken_submission_outdated": {
    en: "This correction has lost its passage meanwhile, and is not in use. Nothing was changed.",
    de: "Dieser Korrektur fehlt inzwischen ihre Textstelle, sie wird nicht verwendet. Es wurde nichts geändert.",
  },
  "failure.overtaken_submission_pending": {
    en: "This has been sent to review meanwhile. Nothing was changed.",
    de: "Das wurde inzwischen zur Prüfung gegeben. Es wurde nichts geändert.",
  },
  "failure.overtaken_submission_private": {
    en: "This has been rejected for private information, and stays out until an organizer reopens it.",
    de: "Das wurde wegen privater Angaben abgelehnt und bleibt gesperrt, bis das Orga-Team es neu prüfen lässt.",
  },
  "failure.overtaken_submission_rejected": {
    en: "This has been rejected meanwhile, and stays rejected.",
    de: "Das wurde inzwischen abgelehnt und bleibt es.",
  },
  "failure.overtaken_submission_removed": {
    en: "An organizer has removed this meanwhile. Nothing was changed.",
    de: "Das Orga-Team hat das inzwischen entfernt. Es wurde nichts geändert.",
  },
  "failure.overtaken_submission_replaced": {
    en: "Another version has replaced this one meanwhile. Nothing was changed.",
    de: "Eine andere Fassung hat diese inzwischen ersetzt. Es wurde nichts geändert.",
  },
  "failure.overtaken_submission_revised": {
    en: "This has changed while you were reading, so your decision was not counted. Please look again.",
    de: "Das hat sich inzwischen geändert, deshalb zählt deine Entscheidung nicht. Bitte sieh noch einmal nach.",
  },
  "failure.overtaken_submission_versions": {
    en: "The versions of this document have changed meanwhile. Nothing was changed, so look at it again.",
    de: "Bei den Fassungen dieses Dokuments hat sich etwas getan. Es wurde nichts geändert, sieh es dir neu an.",
  },
  "failure.overtaken_submission_withdrawn": {
    en: "This has been withdrawn or deleted meanwhile, and its text is gone.",
    de: "Das wurde inzwischen zurückgezogen oder gelöscht, der Text ist weg.",
  },

  "reason.title": { en: "{action}: why?", de: "{action}: warum?" },
  "reason.audience": {
    en: "The author sees the reason, but not your name. It stays in the log, so quote nothing private.",
    de:
      "Wer den Beitrag eingereicht hat, sieht den Grund, aber nicht deinen Namen. Der Grund bleibt im Protokoll, " +
      "zitiere also nichts Privates.",
  },
  "reason.wrong": { en: "Wrong", de: "Falsch" },
  "reason.unclear": { en: "Unclear", de: "Unklar" },
  "reason.off_topic": { en: "Off topic", de: "Nicht zum Thema" },
  "reason.private": { en: "Private information", de: "Private Angaben" },
  "reason.private_help": {
    en: "“Private information” takes it out whatever others decide, and only an organizer can undo that.",
    de: "„Private Angaben“ sperrt den Beitrag, egal wie andere entscheiden. Das kann nur das Orga-Team aufheben.",
  },
  "reason.duplicate": { en: "Duplicate", de: "Doppelt" },
  "reason.label": { en: "Reason:", de: "Grund:" },
  "reason.own": { en: "Or in your own words", de: "Oder in deinen Worten" },

  "submission.kept_by": {
    en: "These datasets still hold its text: {datasets}.",
    de: "Diese Datensätze enthalten den Text weiterhin: {datasets}.",
  },
  "submission.waiting": { en: "Waits for the main server", de: "Wartet auf den Hauptserver" },
  "submission.pending": { en: "Waits for review", de: "Wartet auf Prüfung" },
  "submission.approved": { en: "Approved", de: "Angenommen" },
  "submission.rejected": { en: "Rejected", de: "Abgelehnt" },
  "submission.private": { en: "Rejected as private", de: "Als privat abgelehnt" },
  "submission.private_help": {
    en: "It is in no answer and no training until an organizer reopens it. That also holds for an edited version.",
    de: "Der Beitrag wird nirgends verwendet, bis das Orga-Team ihn neu prüfen lässt. Das gilt auch nach Änderungen.",
  },
  "submission.numbered": { en: "Number {number}", de: "Nummer {number}" },
  "submission.version": {
    en: "{name} from {author}, {time} ({status})",
    de: "{name} von {author}, {time} ({status})",
  },
  "submission.removed": { en: "Removed", de: "Entfernt" },
  "submission.withdrawn": { en: "Text deleted", de: "Text gelöscht" },
  "submission.unanswered": { en: "Unanswered", de: "Unbeantwortet" },

  "upload.readers": {
    en:
      "<b>Who can read it:</b> its reviewers, and those who run the community or a standby. Once it is approved, " +
      "also everybody with a key or personal link. There are no permissions per document.",
    de:
      "<b>Wer es lesen kann:</b> alle, die es prüfen oder die Community oder einen Ersatzserver betreiben. Sobald " +
      "es angenommen ist, auch alle mit Schlüssel oder persönlichem Link. Rechte für einzelne Dokumente gibt es " +
      "nicht.",
  },
  "upload.machines": {
    en:
      "<b>Trusted machines and members' machines get its text</b>, to search it, to answer and to train. Guests' " +
      "machines do not.",
    de:
      "<b>Vertrauenswürdige Rechner und die von Mitgliedern erhalten den Text</b>, zum Suchen, Antworten und " +
      "Trainieren. Rechner von Gästen erhalten ihn nicht.",
  },
  "upload.machines_trusted": {
    en: "<b>Only trusted machines get its passages</b>, to answer and to train.",
    de: "<b>Nur vertrauenswürdige Rechner erhalten Textstellen daraus</b>, zum Antworten und Trainieren.",
  },
  "upload.withdrawal": {
    en:
      "<b>You can withdraw it</b> under Examples. That deletes its text, except for passages that a training " +
      "dataset already has.",
    de:
      "<b>Du kannst es zurückziehen</b>, unter „Beispiele“. Das löscht den Text bis auf Stellen, die schon in " +
      "einem Trainingsdatensatz stehen.",
  },
  "upload.duplicate": {
    en: "{name} was uploaded before. Status: {status}.",
    de: "{name} wurde schon einmal hochgeladen. Status: {status}.",
  },
  "upload.pending": { en: "{name} waits for review.", de: "{name} wartet auf Prüfung." },
  "upload.added": { en: "{name} was added.", de: "{name} wurde hinzugefügt." },
  "upload.doubts": {
    en: "Parts of it may be missing or misread, such as pictures or hidden text. Check whether they matter.",
    de:
      "Teile davon fehlen vielleicht oder wurden falsch gelesen, etwa Bilder oder verborgener Text. Prüfe, ob sie " +
      "wichtig sind.",
  },
  "upload.formats": {
    en: "Text, Markdown, HTML, PDF, DOCX, ODT, PPTX, EML, CSV, XLSX or ODS of up to {size}",
    de: "Text, Markdown, HTML, PDF, DOCX, ODT, PPTX, EML, CSV, XLSX oder ODS bis {size}",
  },
  "upload.for_review": { en: "Upload for review", de: "Zur Prüfung hochladen" },
  "upload.submit": { en: "Upload", de: "Hochladen" },
  "upload.title": { en: "Upload a document", de: "Dokument hochladen" },
  "upload.busy": { en: "Uploading…", de: "Wird hochgeladen…" },

  "unanswered.confirm": {
    en: 'Submit "{question}" as an unanswered question?',
    de: "„{question}“ als unbeantwortete Frage einreichen?",
  },
  "unanswered.audience": {
    en:
      "Those who run the community see it, and can tell that it is yours. It is not used for training, and you can " +
      "withdraw it under Examples.",
    de:
      "Die Verantwortlichen sehen sie und können erkennen, dass sie von dir ist. Sie wird nicht fürs Training " +
      "verwendet, und du kannst sie unter „Beispiele“ zurückziehen.",
  },
  "unanswered.askers": {
    en: { one: "Asked by {count} member", other: "Asked by {count} members" },
    de: { one: "Von {count} Mitglied gefragt", other: "Von {count} Mitgliedern gefragt" },
  },
  "unanswered.submitted": { en: "Question submitted", de: "Frage eingereicht" },
  "unanswered.submit": { en: "Submit the question", de: "Frage einreichen" },
  "unanswered.title": { en: "Unanswered questions", de: "Unbeantwortete Fragen" },
  "unanswered.none": { en: "There are none.", de: "Es gibt keine." },

  "examples.formats": {
    en:
      "CSV or Excel (XLSX) with the columns Question and Answer, or JSON Lines with messages. Up to {count} examples " +
      "and {size} at once, each of at most {each}.",
    de:
      "CSV oder Excel (XLSX) mit den Spalten „Frage“ und „Antwort“ oder JSON Lines mit „messages“. Bis zu {count} " +
      "Beispiele und {size} auf einmal, jedes höchstens {each}.",
  },
  "examples.notes": {
    en: "Check that the file was read as you meant it. Entries without a good answer are left out.",
    de: "Prüfe, ob die Datei richtig gelesen wurde. Einträge ohne gute Antwort werden weggelassen.",
  },
  "examples.upload": { en: "Or upload a file", de: "Oder lade eine Datei hoch" },
  "examples.unchanged": {
    en: "Nothing has changed yet: edit the question or the answer first.",
    de: "Noch ist nichts geändert. Bearbeite zuerst die Frage oder die Antwort.",
  },
  "examples.still_private": {
    en: "It is saved, but repeats one that was rejected as private. It stays out until an organizer reopens it.",
    de:
      "Es ist gespeichert, wiederholt aber einen als privat abgelehnten Beitrag. Es bleibt gesperrt, bis das " +
      "Orga-Team es neu prüfen lässt.",
  },
  "examples.both_stay": {
    en: "The new version is submitted. The earlier one was decided meanwhile, so it stays too: see the list below.",
    de: "Die neue Fassung ist eingereicht. Über die alte wurde inzwischen entschieden, sie bleibt auch: siehe unten.",
  },
  "examples.editing": { en: "Edit your example", de: "Dein Beispiel bearbeiten" },
  "examples.teach": { en: "Teach the model", de: "Bring dem Modell etwas bei" },
  "examples.preview": { en: "Preview", de: "Vorschau" },
  "examples.edit": { en: "Edit and submit again", de: "Überarbeiten" },
  "examples.own_with_documents": { en: "Your examples and documents", de: "Deine Beispiele und Dokumente" },
  "examples.own": { en: "Your examples", de: "Deine Beispiele" },
  "examples.none": { en: "You have submitted none.", de: "Du hast noch keine eingereicht." },

  "withdraw.standbys": {
    en:
      "These standbys may keep the text until they next reach the main server: {standbys}. If examples still wait at " +
      "one, withdraw them there.",
    de:
      "Diese Ersatzserver behalten den Text vielleicht, bis sie den Hauptserver wieder erreichen: {standbys}. " +
      "Falls dort noch Beispiele warten, zieh sie dort zurück.",
  },
  "withdraw.document": { en: "Withdraw this document?", de: "Dieses Dokument zurückziehen?" },
  "withdraw.example": { en: "Withdraw this example?", de: "Dieses Beispiel zurückziehen?" },
  "withdraw.everything": {
    en: "Withdraw all {count} of your examples and documents?",
    de: "Alle deine {count} Beispiele und Dokumente zurückziehen?",
  },
  "withdraw.older": {
    en: { one: "and {count} older one", other: "and {count} older ones" },
    de: { one: "und {count} älterer Beitrag", other: "und {count} ältere Beiträge" },
  },
  "withdraw.effect": {
    en:
      "The text is deleted, also from the community's copies. Datasets that were already made for training keep " +
      "it, and trained weights keep what they learned.",
    de:
      "Der Text wird gelöscht, auch aus den Kopien der Community. Schon erstellte Trainingsdatensätze behalten " +
      "ihn, und ein trainiertes Modell behält, was es gelernt hat.",
  },
  "withdraw.done_at_standby": {
    en: "Withdrawn at this standby. The main server deletes its copy when it is back.",
    de: "Auf diesem Ersatzserver zurückgezogen. Der Hauptserver löscht seine Kopie, sobald er wieder da ist.",
  },
  "withdraw.done": { en: "Withdrawn.", de: "Zurückgezogen." },
  "withdraw.all": { en: "Withdraw all", de: "Alle zurückziehen" },
  "withdraw.one": { en: "Withdraw", de: "Zurückziehen" },

  "profile.title": { en: "You: {name}", de: "Du: {name}" },
  "profile.consent": {
    en:
      "Name me and my machines on the pages of releases and in their model cards. Cards that were already exported " +
      "do not change.",
    de:
      "Mich und meine Rechner auf den Seiten der Versionen und in ihren Modellbeschreibungen nennen. Schon " +
      "exportierte Beschreibungen ändern sich nicht.",
  },

  "review.skipped": { en: "You have skipped {count}.", de: "Du hast {count} übersprungen." },
  "review.waiting": { en: "{count} waiting", de: "{count} offen" },
  "review.needs": {
    en: { one: "It needs {count} approval.", other: "It needs {count} approvals." },
    de: { one: "Dafür ist {count} Zustimmung nötig.", other: "Dafür sind {count} Zustimmungen nötig." },
  },
  "review.to_correct": { en: "Answers to correct", de: "Antworten zum Korrigieren" },
  "review.document": {
    en: "Should answers draw on this document? Every member can then read it.",
    de: "Sollen sich Antworten auf dieses Dokument stützen? Alle Mitglieder können es dann lesen.",
  },
  "review.public": {
    en: "Should everybody get the good answer, and the model learn it?",
    de: "Sollen alle die gute Antwort bekommen, und soll das Modell sie lernen?",
  },
  "review.good": {
    en: "Should the model learn the good answer, and any earlier answers in this conversation?",
    de: "Soll das Modell die gute Antwort lernen, und auch frühere Antworten in diesem Gespräch?",
  },
  "review.bad": {
    en: "Do you agree that this answer is bad?",
    de: "Findest du auch, dass diese Antwort schlecht ist?",
  },
  "review.not_needed": { en: "Examples need no review here.", de: "Beispiele müssen hier nicht geprüft werden." },
  "review.none": { en: "Nothing waits for your review.", de: "Es gibt nichts für dich zu prüfen." },
  "review.recent": { en: "Your last reviews", de: "Zuletzt von dir geprüft" },
  "review.approved_document": { en: "Approved a document", de: "Dokument angenommen" },
  "review.approved_example": { en: "Approved an example", de: "Beispiel angenommen" },
  "review.rejected_document": { en: "Rejected a document", de: "Dokument abgelehnt" },
  "review.rejected_example": { en: "Rejected an example", de: "Beispiel abgelehnt" },
  "review.now": { en: "Now: {status}", de: "Jetzt: {status}" },
  "review.redundant": {
    en: "Others had decided the same already, so your review was not needed.",
    de: "Andere hatten schon ebenso entschieden, deine Prüfung war also nicht mehr nötig.",
  },
  "review.undo": { en: "Undo", de: "Rückgängig" },
  "review.approve": { en: "Approve", de: "Annehmen" },
  "review.reject": { en: "Reject", de: "Ablehnen" },
  "review.skip": { en: "Skip", de: "Später" },
  "review.again": { en: "Look again", de: "Noch einmal nachsehen" },
  "review.none_to_correct": {
    en: "No answer that was rated Bad waits for a better one.",
    de: "Keine als schlecht bewertete Antwort wartet auf eine bessere.",
  },
  "review.correct": { en: "Correct", de: "Korrigieren" },
};
