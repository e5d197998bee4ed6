// Every text that a member can see, in each language. `{name}` is a placeholder. A text with plural forms chooses one
// by the value `count`. `failure.REASON` explains an error with that reason, and says what to do or whom to ask.

export const LANGUAGES = ["en", "de"];

export const CATALOG = {
  "common.details": { en: "Technical details", de: "Technische Details" },
  "common.show_more_of": { en: "Show more of {count}", de: "Mehr anzeigen (insgesamt {count})" },
  "common.loading": { en: "Loading…", de: "Wird geladen…" },
  "common.try_again": { en: "Try again", de: "Erneut versuchen" },
  "common.discard": { en: "Discard your changes?", de: "Deine Änderungen verwerfen?" },
  "common.cancel": { en: "Cancel", de: "Abbrechen" },
  "common.copy": { en: "Copy", de: "Kopieren" },
  "common.search": { en: "Search", de: "Suchen" },
  "common.copied": { en: "Copied", de: "Kopiert" },
  "common.close": { en: "Close", de: "Schließen" },
  "common.show_more": { en: "Show more", de: "Mehr anzeigen" },

  "failure.unknown": {
    en:
      "Something went wrong. Try again. If it keeps happening, send the technical details to whoever runs your " +
      "community.",
    de:
      "Etwas ist schiefgegangen. Versuch es noch einmal. Wenn es wieder passiert, schick die technischen Details " +
      "an die Verantwortlichen deiner Community.",
  },
  "failure.invalid": {
    en:
      "This could not be accepted. Check what you entered, or reload the page. If that does not help, ask whoever " +
      "runs your community.",
    de:
      "Das konnte nicht angenommen werden. Prüfe deine Eingabe oder lade die Seite neu. Wenn das nicht hilft, frag " +
      "die Verantwortlichen deiner Community.",
  },
  "failure.unknown_key": {
    en: "This key is not valid, or not any more. Contact whoever runs your community, and ask for a new link.",
    de:
      "Dieser Schlüssel gilt nicht oder nicht mehr. Bitte die Verantwortlichen deiner Community um einen neuen " +
      "Link.",
  },
  "failure.refused": {
    en: "This is not allowed here. If you think it should be, ask whoever runs your community.",
    de:
      "Das ist hier nicht erlaubt. Wenn du das für einen Fehler hältst, frag die Verantwortlichen deiner " +
      "Community.",
  },
  "failure.not_found": {
    en: "This was not found. It may have been removed, so reload the page.",
    de: "Das wurde nicht gefunden. Vielleicht wurde es entfernt. Lade die Seite neu.",
  },
  "failure.slow_connection": {
    en: "Sending took too long. Try again with a better connection.",
    de: "Das Senden hat zu lange gedauert. Versuch es mit einer besseren Verbindung noch einmal.",
  },
  "failure.too_large": {
    en: "This is too large. Shorten it, or divide it into parts.",
    de: "Das ist zu groß. Kürze es oder teile es auf.",
  },
  "failure.busy": {
    en: "Too much is going on right now. Try again in a minute.",
    de: "Gerade ist zu viel los. Versuch es in einer Minute noch einmal.",
  },
  "failure.unavailable": {
    en:
      "The service is not available right now. Try again in a few minutes. If it lasts, tell whoever runs your " +
      "community.",
    de:
      "Der Dienst ist gerade nicht verfügbar. Versuch es in ein paar Minuten noch einmal. Wenn es so bleibt, sag " +
      "den Verantwortlichen deiner Community Bescheid.",
  },
  "failure.offline": {
    en:
      "This address does not answer. Check your internet connection and try again. If it lasts, tell whoever runs " +
      "your community.",
    de:
      "Diese Adresse antwortet nicht. Prüfe deine Internetverbindung und versuch es noch einmal. Wenn es so " +
      "bleibt, sag den Verantwortlichen deiner Community Bescheid.",
  },
  "failure.broken_stream": {
    en: "The connection broke before the answer was complete. Try again.",
    de: "Die Verbindung ist abgebrochen, bevor die Antwort fertig war. Versuch es noch einmal.",
  },
  "failure.storage_full": {
    en: "This browser's storage is full, so new text is not kept. Export and delete old conversations.",
    de:
      "Der Speicher dieses Browsers ist voll, deshalb wird neuer Text nicht gesichert. Exportiere und lösche alte " +
      "Chats.",
  },
  "failure.storage_blocked": {
    en:
      "This browser does not let the page save anything, so it forgets your key and conversations when you leave. " +
      "Allow cookies and site data for this address, then open your link again.",
    de:
      "Dieser Browser lässt die Seite nichts speichern. Sie vergisst deshalb deinen Schlüssel und deine Chats, " +
      "wenn du sie verlässt. Erlaube Cookies und Websitedaten für diese Adresse und öffne dann deinen Link erneut.",
  },
  "failure.not_a_person": {
    en: "This needs a personal key. Open your personal link, or ask whoever runs your community for one.",
    de:
      "Dafür brauchst du einen persönlichen Schlüssel. Öffne deinen persönlichen Link oder bitte die " +
      "Verantwortlichen deiner Community um einen.",
  },
  "failure.no_machine": {
    en:
      "The model cannot answer now, because no machine is ready to run it. Try again later, or ask whoever runs " +
      "your community to switch one on.",
    de:
      "Das Modell kann gerade nicht antworten, weil kein Rechner dafür bereit ist. Versuch es später noch einmal " +
      "oder bitte die Verantwortlichen deiner Community, einen einzuschalten.",
  },
  "failure.unaudited": {
    en: "Answers cannot be checked. Read them with care, and tell whoever runs your community if it lasts.",
    de:
      "Antworten werden zurzeit nicht geprüft. Lies sie kritisch und sag den Verantwortlichen Bescheid, wenn es so " +
      "bleibt.",
  },
  "failure.stale": {
    en: "The connection is broken. What you see may be old. Trying again…",
    de: "Die Verbindung ist unterbrochen. Was du siehst, ist vielleicht veraltet. Neuer Versuch läuft…",
  },
  "failure.bad_import": {
    en:
      "Nothing was imported: the file is damaged, or not an export of this page. Export the conversations again, " +
      "and choose that file.",
    de:
      "Es wurde nichts importiert: Die Datei ist beschädigt oder kein Export dieser Seite. Exportiere die Chats " +
      "noch einmal und wähle dann diese Datei.",
  },
  "failure.no_passages": {
    en: "The passages are not available now: reload the page later.",
    de: "Die Textstellen sind gerade nicht verfügbar. Lade die Seite später neu.",
  },
  "failure.text_lost": {
    en: "This text has been lost. Tell whoever runs your community.",
    de: "Dieser Text ist verloren gegangen. Sag den Verantwortlichen deiner Community Bescheid.",
  },
  "failure.file_size": {
    en: "{name} has {size}, and at most {most} are possible: divide it.",
    de: "{name} ist {size} groß, möglich sind höchstens {most}. Teile die Datei auf.",
  },
  "failure.no_model": {
    en: "Your community has not chosen a model yet. Ask whoever runs it to set one up.",
    de: "Deine Community hat noch kein Modell ausgewählt. Bitte die Verantwortlichen, eines einzurichten.",
  },
  "failure.no_trusted_machine": {
    en:
      "This needs one of the community's trusted machines, and none is ready. Try again later, or ask whoever runs " +
      "your community to switch one on.",
    de:
      "Dafür ist ein vertrauenswürdiger Rechner nötig, und keiner ist bereit. Versuch es später noch einmal oder " +
      "bitte die Verantwortlichen deiner Community, einen einzuschalten.",
  },
  "failure.failed_check": {
    en: "The answer could not be confirmed by a second machine. Ask again.",
    de: "Die Antwort konnte nicht von einem zweiten Rechner bestätigt werden. Frag noch einmal.",
  },
  "failure.check_not_found": {
    en: "It is no longer known whether this answer was checked. Ask again if it matters.",
    de: "Ob diese Antwort geprüft wurde, ist nicht mehr bekannt. Frag noch einmal, wenn es wichtig ist.",
  },
  "failure.model_changed": {
    en: "The model has just been replaced. Ask again.",
    de: "Das Modell wurde gerade ausgetauscht. Frag noch einmal.",
  },
  "failure.message_too_long": {
    en: "The message is too long for this model. Shorten it, or send it in parts.",
    de: "Die Nachricht ist zu lang für dieses Modell. Kürze sie oder schick sie in Teilen.",
  },
  "failure.too_many_requests": {
    en: "You have sent too much at once. Close other tabs of this page, wait a minute, and try again.",
    de:
      "Du hast zu viel auf einmal gesendet. Schließe andere Tabs dieser Seite, warte eine Minute und versuch es " +
      "noch einmal.",
  },
  "failure.wrong_address": {
    en:
      "The page does not work at this address. Open the link that you were given, or tell whoever runs your " +
      "community.",
    de:
      "Unter dieser Adresse funktioniert die Seite nicht. Öffne den Link, den du bekommen hast, oder sag den " +
      "Verantwortlichen deiner Community Bescheid.",
  },
  "failure.standby": {
    en:
      "This is a standby, which cannot do that without the community's main server. Try again later, or use your " +
      "usual address.",
    de:
      "Das ist ein Ersatzserver, der das ohne den Hauptserver nicht kann. Versuch es später noch einmal oder nimm " +
      "deine gewohnte Adresse.",
  },
  "failure.no_search": {
    en:
      "The documents cannot be searched right now. Try again in a few minutes. If it lasts, tell whoever runs your " +
      "community.",
    de:
      "Die Dokumente lassen sich gerade nicht durchsuchen. Versuch es in ein paar Minuten noch einmal. Wenn es so " +
      "bleibt, sag den Verantwortlichen deiner Community Bescheid.",
  },
  "failure.removed": {
    en: "This has been removed or withdrawn meanwhile. Reload the page.",
    de: "Das wurde inzwischen entfernt oder zurückgezogen. Lade die Seite neu.",
  },
  "failure.not_deleted": {
    en:
      "It is withdrawn, but its text could not be deleted yet. Try again. If it lasts, tell whoever runs your " +
      "community.",
    de:
      "Der Beitrag ist zurückgezogen, aber sein Text konnte noch nicht gelöscht werden. Versuch es noch einmal. " +
      "Wenn es so bleibt, sag den Verantwortlichen deiner Community Bescheid.",
  },
  "failure.not_rated": {
    en: "This is the community's answer, which is not rated. Write a better one if it is wrong.",
    de: "Das ist die Antwort der Community, sie wird nicht bewertet. Schreib eine bessere, wenn sie falsch ist.",
  },
  "failure.empty_question": {
    en: "The question is empty. Type one first.",
    de: "Die Frage ist leer. Gib zuerst eine ein.",
  },
  "failure.question_too_long": {
    en: "This question is too long to be submitted. Ask it again in fewer words.",
    de: "Diese Frage ist zu lang zum Einreichen. Stell sie noch einmal kürzer.",
  },
  "failure.wrong_citation": {
    en: "The answer cites a passage that it does not have. Correct the number in square brackets.",
    de: "Die Antwort zitiert eine Textstelle, die es nicht gibt. Korrigiere die Nummer in den eckigen Klammern.",
  },
  "failure.no_new_answer": {
    en: "The answer is empty, or the same as the model's. Write your own.",
    de: "Die Antwort ist leer oder dieselbe wie die des Modells. Schreib eine eigene.",
  },
  "failure.example_too_long": {
    en: "An example is too long. Shorten its question or its answer.",
    de: "Ein Beispiel ist zu lang. Kürze die Frage oder die Antwort.",
  },
  "failure.no_examples": {
    en: "No example was found. Check that the file has questions with good answers.",
    de: "Es wurde kein Beispiel gefunden. Prüfe, ob die Datei Fragen mit guten Antworten enthält.",
  },
  "failure.too_many_examples": {
    en: "These are too many examples at once. Divide them among several files.",
    de: "Das sind zu viele Beispiele auf einmal. Verteile sie auf mehrere Dateien.",
  },
  "failure.examples_format": {
    en:
      "The examples in this file could not be read. Save it as CSV (UTF-8), with the names Question and Answer in " +
      "the first row.",
    de:
      "Die Beispiele in dieser Datei ließen sich nicht lesen. Speichere sie als CSV (UTF-8), mit „Question“ und " +
      "„Answer“ in der ersten Zeile.",
  },
  "failure.daily_quota": {
    en: "This exceeds the daily limit for submissions. Submit less, or try again tomorrow.",
    de: "Das überschreitet das Tageslimit für Beiträge. Reiche weniger ein oder versuch es morgen wieder.",
  },
  "failure.duplicate_document": {
    en: "The community has this file already, perhaps under another name. You need not upload it again.",
    de:
      "Die Community hat diese Datei schon, vielleicht unter anderem Namen. Du musst sie nicht noch einmal " +
      "hochladen.",
  },
  "failure.file_format": {
    en: "This kind of file cannot be read. Save it as PDF, DOCX or text, or an e-mail as EML or HTML, and upload that.",
    de: "Diese Dateiart ist nicht lesbar. Lade sie als PDF, DOCX oder Text hoch, eine E-Mail als EML oder HTML.",
  },
  "failure.file_unreadable": {
    en: "This file could not be read: it is damaged or too complex. Save it again, in another format or in parts.",
    de:
      "Diese Datei ließ sich nicht lesen: Sie ist beschädigt oder zu komplex. Speichere sie neu, in einem anderen " +
      "Format oder in Teilen.",
  },
  "failure.file_encrypted": {
    en: "This file has a password or an old format. Save it again in a current format, without a password.",
    de: "Diese Datei hat ein Passwort oder ein altes Format. Speichere sie ohne Passwort in einem aktuellen Format.",
  },
  "failure.file_encoding": {
    en: "The characters in this file could not be read. Save it again as UTF-8, or as PDF.",
    de: "Die Zeichen in dieser Datei ließen sich nicht lesen. Speichere sie neu als UTF-8 oder als PDF.",
  },
  "failure.file_without_text": {
    en: "This file has no text. If it is a scan or a photo, run text recognition (OCR) on it first.",
    de:
      "Diese Datei enthält keinen Text. Wenn es ein Scan oder Foto ist, lass zuerst eine Texterkennung (OCR) " +
      "darüberlaufen.",
  },
  "failure.not_installed": {
    en: "The server is not set up for this. Send the technical details to whoever runs your community.",
    de:
      "Dafür ist der Server nicht eingerichtet. Schick die technischen Details an die Verantwortlichen deiner " +
      "Community.",
  },
  "failure.own_submission": {
    en: "You cannot review what you have submitted yourself. Leave it to the others.",
    de: "Eigene Beiträge kannst du nicht prüfen. Überlass das den anderen.",
  },
  "failure.review_final": {
    en: "This review can no longer be undone. If it was a mistake, tell whoever runs your community.",
    de:
      "Diese Prüfung lässt sich nicht mehr rückgängig machen. Wenn sie ein Versehen war, sag den Verantwortlichen " +
      "deiner Community Bescheid.",
  },
  "failure.vote_closed": {
    en: "This vote has ended. Reload the page to see its result.",
    de: "Diese Abstimmung ist beendet. Lade die Seite neu, um das Ergebnis zu sehen.",
  },
  "failure.not_in_electorate": {
    en: "Only those who could vote when this vote was opened can take part. Wait for the next one.",
    de: "Mitmachen kann nur, wer schon zu Beginn dieser Abstimmung stimmberechtigt war. Warte auf die nächste.",
  },
  "failure.no_ballots_left": {
    en: "You have cast all of your ballots. Come back later for the result.",
    de: "Du hast alle deine Stimmen abgegeben. Schau später nach dem Ergebnis.",
  },
  "failure.question_used": {
    en: "You have voted on this question: ask another one.",
    de: "Über diese Frage hast du schon abgestimmt. Stell eine andere.",
  },
  "failure.no_test_question": {
    en: "There is no test question left for you: ask one of your own.",
    de: "Es gibt keine Testfrage mehr für dich. Stell eine eigene.",
  },
  "failure.pair_forgotten": {
    en: "These two answers have expired, so your pick was not counted. Ask again.",
    de: "Diese beiden Antworten sind abgelaufen, deine Wahl wurde deshalb nicht gezählt. Frag noch einmal.",
  },
  "failure.pair_lost": {
    en: "The server that had these two answers is off, so your pick may not have been counted. Ask again.",
    de: "Der Server mit diesen beiden Antworten ist aus, deine Wahl wurde vielleicht nicht gezählt. Frag noch einmal.",
  },
  "failure.ballot_final": {
    en: "Your first pick has been counted, and cannot be changed. Go on with another question.",
    de: "Deine erste Wahl wurde schon gezählt und lässt sich nicht ändern. Mach mit einer anderen Frage weiter.",
  },

  "page.live": { en: "Live", de: "Verbunden" },
  "page.not_connected": { en: "Not connected", de: "Getrennt" },
  "page.views": { en: "Views", de: "Ansichten" },
  "page.connecting": { en: "Connecting…", de: "Verbindung wird aufgebaut…" },

  "outage.silent": { en: "This address does not answer.", de: "Diese Adresse antwortet nicht." },
  "outage.unavailable": { en: "This address does not work right now.", de: "Diese Adresse funktioniert gerade nicht." },
  "outage.continue": {
    en: "Continue at {links}. The link takes your key along. Your conversations stay with this address.",
    de: "Mach weiter bei {links}. Der Link nimmt deinen Schlüssel mit. Deine Chats bleiben bei dieser Adresse.",
  },
  "outage.or": { en: "or", de: "oder" },
  "outage.not_encrypted": { en: "(not encrypted)", de: "(unverschlüsselt)" },
  "outage.wait": {
    en: "This page keeps trying. If it lasts although your internet works, tell whoever runs your community.",
    de:
      "Diese Seite versucht es weiter. Wenn es so bleibt, obwohl dein Internet geht, sag den Verantwortlichen " +
      "deiner Community Bescheid.",
  },
  "outage.single_copy": {
    en: "Saved, so far on one machine only.",
    de: "Gespeichert, bisher nur auf einem Rechner.",
  },
  "outage.meanwhile": {
    en: "This page goes on by itself when that is back. You can still chat and submit examples.",
    de: "Danach geht es hier von selbst weiter. Du kannst weiterhin chatten und Beispiele einreichen.",
  },

  "badge.review": { en: "{count} to review", de: "{count} zu prüfen" },
  "badge.open": { en: "open", de: "läuft" },
  "badge.vote": { en: "vote", de: "abstimmen" },
  "badge.vote_open": { en: "a vote is open", de: "eine Abstimmung läuft" },

  "totals.machines": {
    en: { one: "{count} machine", other: "{count} machines" },
    de: { one: "{count} Rechner", other: "{count} Rechner" },
  },
  "totals.sessions": {
    en: { one: "{count} session in training", other: "{count} sessions in training" },
    de: { one: "{count} laufendes Training", other: "{count} laufende Trainings" },
  },
  "totals.speed": { en: "Tokens per second", de: "Tokens pro Sekunde" },
  "totals.threads": { en: "Threads", de: "Threads" },
  "totals.memory": { en: "Memory", de: "Arbeitsspeicher" },
  "totals.computed": { en: "Computed", de: "Berechnet" },

  "sign_in.title": { en: "Sign in", de: "Anmelden" },
  "sign_in.help": {
    en:
      "To chat and vote, open your personal link or enter your key. Names and curves need an API key of this " +
      "gateway. This browser remembers the key.",
    de:
      "Öffne zum Chatten und Abstimmen deinen persönlichen Link oder gib deinen Schlüssel ein. Für die Verwaltung " +
      "brauchst du einen API-Schlüssel. Dieser Browser merkt sich den Schlüssel.",
  },
  "sign_in.paste_link": {
    en: "Copy your personal link and paste it here. You find it under Devices, in the browser where you are signed in.",
    de:
      "Kopiere deinen persönlichen Link und füge ihn hier ein. Du findest ihn unter „Geräte“ in dem Browser, in dem " +
      "du angemeldet bist.",
  },
  "sign_in.key": { en: "API key", de: "Schlüssel" },
  "sign_in.submit": { en: "Show", de: "Weiter" },

  "view.chat": { en: "Chat", de: "Chat" },
  "view.documents": { en: "Documents", de: "Dokumente" },
  "view.examples": { en: "Examples", de: "Beispiele" },
  "view.review": { en: "Review", de: "Prüfen" },
  "view.vote": { en: "Vote", de: "Abstimmen" },
  "view.releases": { en: "Releases", de: "Versionen" },
  "view.totals": { en: "Totals", de: "Zahlen" },
  "view.overview": { en: "Overview", de: "Übersicht" },
  "view.moderation": { en: "Moderate", de: "Moderieren" },
  "view.model": { en: "Model", de: "Modell" },
  "view.machines": { en: "Machines", de: "Rechner" },
  "view.runs": { en: "Runs", de: "Trainings" },
  "view.events": { en: "Events", de: "Ereignisse" },
  "view.datasets": { en: "Datasets", de: "Datensätze" },

  "answer.interrupted": { en: "Interrupted.", de: "Unterbrochen." },
  "answer.no_room": {
    en: "Your message left no room for passages of the documents.",
    de: "Neben deiner Nachricht war kein Platz mehr für Textstellen aus den Dokumenten.",
  },
  "answer.indexing": {
    en: "The search may have missed something: documents are still being indexed.",
    de: "Die Suche hat vielleicht etwas übersehen: Dokumente werden noch eingelesen.",
  },
  "answer.cut": { en: "The answer has reached its length limit.", de: "Die Antwort hat ihre maximale Länge erreicht." },
  "answer.stopped": { en: "Stopped.", de: "Angehalten." },
  "answer.yours": { en: "Your answer.", de: "Deine Antwort." },
  "answer.of_community": {
    en: "<b>The community's answer of {date}</b> to {question}",
    de: "<b>Antwort der Community vom {date}</b> auf {question}",
  },
  "answer.good": { en: "Good", de: "Gut" },
  "answer.bad": { en: "Bad", de: "Schlecht" },
  "answer.improve": { en: "Write a better one", de: "Verbessern" },
  "answer.continue": { en: "Continue your answer", de: "Weiterschreiben" },
  "answer.retry": { en: "Retry", de: "Nochmal" },
  "answer.let_guess": { en: "Let the model guess", de: "Das Modell raten lassen" },
  "answer.ask_model": { en: "Ask the model instead", de: "Stattdessen das Modell fragen" },
  "answer.guess": {
    en: "<b>The model's own guess.</b> It may well be wrong.",
    de: "<b>Das Modell hat geraten.</b> Das kann gut falsch sein.",
  },
  "answer.nearest": { en: "The nearest passages:", de: "Am ehesten passen diese Textstellen:" },
  "answer.no_passages": {
    en: "Nothing in the documents fits this question, so the answer is not based on them.",
    de: "In den Dokumenten passt nichts zu dieser Frage. Die Antwort stützt sich also nicht auf sie.",
  },
  "answer.unsupported": {
    en: "No supporting words were found in the passages, so check this answer.",
    de: "In den Textstellen wurde kein Beleg gefunden. Prüfe diese Antwort also nach.",
  },
  "answer.thinking": { en: "Thinking…", de: "Denkt nach…" },
  "answer.waiting": { en: "Waiting for the answer…", de: "Warten auf die Antwort…" },
  "answer.again": { en: "Answer again", de: "Neu antworten" },
  "answer.reasoning": { en: "Reasoning", de: "Gedankengang" },
  "answer.copy_code": { en: "Copy the code", de: "Code kopieren" },

  "serving.calibrating": {
    en: "The model is new here. For a few minutes, it may answer even if the documents do not say.",
    de:
      "Das Modell ist neu hier. Ein paar Minuten lang antwortet es vielleicht auch dann, wenn in den Dokumenten " +
      "nichts dazu steht.",
  },
  "serving.loading": { en: "The model is loading.", de: "Das Modell wird geladen." },
  "serving.loaded": { en: "The model is loading: {percent} %.", de: "Das Modell wird geladen: {percent} %." },
  "serving.type_already": { en: "You can type already.", de: "Du kannst schon schreiben." },
  "serving.turns": {
    en: "The machines are busy with training or another model, and will answer afterwards.",
    de: "Die Rechner sind mit Training oder einem anderen Modell beschäftigt und antworten danach.",
  },
  "serving.keep_open": {
    en: "Keep this page open, and the answer will come by itself.",
    de: "Lass diese Seite offen, dann kommt die Antwort von selbst.",
  },
  "serving.place": { en: "You are number {place} in the queue.", de: "Du bist Nummer {place} in der Warteschlange." },
  "serving.next": { en: "You are next.", de: "Du bist als Nächstes dran." },
  "serving.progress": { en: "Loading", de: "Ladefortschritt" },
  "serving.validates": {
    en: "The answer is checked before it is shown.",
    de: "Die Antwort wird geprüft, bevor du sie siehst.",
  },

  "chat.forgotten": {
    en: {
      one: "The model no longer sees the first message.",
      other: "The model no longer sees the first {count} messages.",
    },
    de: {
      one: "Das Modell sieht die erste Nachricht nicht mehr.",
      other: "Das Modell sieht die ersten {count} Nachrichten nicht mehr.",
    },
  },
  "chat.list": { en: "Chats", de: "Chats" },
  "chat.settings": { en: "Settings", de: "Optionen" },
  "chat.new": { en: "New chat", de: "Neuer Chat" },
  "chat.message": { en: "Your message", de: "Deine Nachricht" },
  "chat.send": { en: "Send", de: "Senden" },
  "chat.stop": { en: "Stop", de: "Stopp" },
  "chat.edit_message": { en: "Edit the message", de: "Nachricht bearbeiten" },
  "chat.send_again": { en: "Send again", de: "Erneut senden" },
  "chat.edit": { en: "Edit", de: "Bearbeiten" },
  "chat.lose_messages": {
    en: "The messages after this one will be deleted. Continue?",
    de: "Die Nachrichten danach werden gelöscht. Fortfahren?",
  },
  "chat.lose_answer": {
    en: "The answer that you wrote will be deleted. Continue?",
    de: "Die Antwort, die du geschrieben hast, wird gelöscht. Fortfahren?",
  },
  "chat.memory": {
    en: "The model's memory begins here. The messages above no longer fit.",
    de: "Hier beginnt das Gedächtnis des Modells. Die Nachrichten darüber passen nicht mehr hinein.",
  },
  "chat.log": { en: "Conversation", de: "Chatverlauf" },

  "settings.temperature": { en: "Temperature: {value}", de: "Temperatur: {value}" },
  "settings.system": { en: "System prompt", de: "Anweisung an das Modell" },
  "settings.default": { en: "the model's own", de: "wie vom Modell vorgegeben" },
  "settings.reset": { en: "Use the model's temperature", de: "Temperatur des Modells verwenden" },
  "settings.documents": { en: "Use the documents", de: "Dokumente verwenden" },
  "settings.think": { en: "Think first (slower)", de: "Erst nachdenken (langsamer)" },

  "releases.current": { en: "current", de: "aktuell" },
  "releases.from_scratch": { en: "none, it was trained from scratch", de: "keines, es wurde von Grund auf trainiert" },
  "releases.from_folder": { en: "imported from a folder", de: "aus einem Ordner importiert" },
  "releases.not_recorded": { en: "not recorded", de: "nicht erfasst" },
  "releases.no_audits": { en: "none without a community", de: "keine ohne Community" },
  "releases.dataset": { en: "Dataset version", de: "Datensatz" },
  "releases.authors": { en: "Examples by", de: "Beispiele von" },
  "releases.reviewers": { en: "Reviewed by", de: "Geprüft von" },
  "releases.volunteers": { en: "Machines lent by", de: "Rechner von" },
  "releases.audits": { en: "Audits", de: "Kontrollen" },
  "releases.unchecked": { en: "Not checked", de: "Nicht kontrolliert" },
  "releases.unchecked_steps": {
    en: "No trusted machine has checked steps {first} to {last} of training run {session}.",
    de: "Kein vertrauenswürdiger Rechner hat die Schritte {first} bis {last} des Trainings {session} kontrolliert.",
  },
  "releases.loss": { en: "Validation loss", de: "Validierungsfehler" },
  "releases.not_measured": { en: "not measured", de: "nicht gemessen" },
  "releases.added": { en: "Added", de: "Hinzugefügt" },
  "releases.base": { en: "Base model", de: "Basismodell" },
  "releases.license": { en: "License", de: "Lizenz" },
  "releases.unknown": { en: "not known", de: "unbekannt" },
  "releases.data": { en: "Data", de: "Daten" },
  "releases.training": { en: "Training", de: "Training" },
  "releases.precision": { en: "Base precision in training", de: "Genauigkeit der Basis im Training" },
  "releases.vote": { en: "Vote", de: "Abstimmung" },
  "releases.id": { en: "Id", de: "Kennung" },
  "releases.recipe": { en: "Recipe", de: "Trainingsrezept" },
  "releases.all": { en: "← All releases", de: "← Alle Versionen" },
  "releases.name": { en: "Name", de: "Name" },
  "releases.size": { en: "Size", de: "Größe" },
  "releases.origin": { en: "From", de: "Herkunft" },
  "releases.none": { en: "No release has been promoted yet.", de: "Es wurde noch keine Version freigegeben." },
  "releases.revision": { en: "{hub}, revision {revision}", de: "{hub}, Revision {revision}" },
  "releases.base_from": { en: "{base}, from {source}", de: "{base}, aus {source}" },
  "releases.unnamed_people": {
    en: { one: "{count} unnamed person", other: "{count} unnamed people" },
    de: { one: "{count} ungenannten Person", other: "{count} ungenannten Personen" },
  },
  "releases.unnamed_machines": {
    en: { one: "{count} unnamed machine", other: "{count} unnamed machines" },
    de: { one: "{count} ungenannter Rechner", other: "{count} ungenannte Rechner" },
  },
  "releases.handle": { en: "handle {handle}", de: "Kennung {handle}" },
  "releases.loss_at": { en: "{loss} at step {step}", de: "{loss} bei Schritt {step}" },
  "releases.audited": {
    en:
      "{audited_steps} of {steps} steps that machines took were checked by other machines; machines caught with " +
      "wrong results: {quarantines}",
    de:
      "{audited_steps} von {steps} Schritten wurden von anderen Rechnern nachgerechnet; Rechner mit falschen " +
      "Ergebnissen: {quarantines}",
  },
  "releases.vote_result": {
    en: "Number {vote}: {outcome}. {voters} of {electorate} people voted.",
    de: "Nummer {vote}: {outcome}. Beteiligung: {voters} von {electorate}.",
  },
  "releases.vote_share": {
    en: "That is a share of {share} (likely {low} to {high}).",
    de: "Das ist ein Anteil von {share} (wahrscheinlich {low} bis {high}).",
  },
  "releases.examples": {
    en: { one: "{count} training example", other: "{count} training examples" },
    de: { one: "{count} Trainingsbeispiel", other: "{count} Trainingsbeispiele" },
  },
  "releases.steps": {
    en: { one: "{count} step", other: "{count} steps" },
    de: { one: "{count} Schritt", other: "{count} Schritte" },
  },
  "releases.none_for_operators": {
    en: "A release is a model's weights under a name. There is none yet: {command} makes one.",
    de:
      "Eine Version besteht aus den Gewichten eines Modells und einem Namen. Es gibt noch keine: {command} " +
      "erstellt eine.",
  },

  "check.pending": {
    en: "<b>Not checked yet.</b> An untrusted machine has computed this answer.",
    de:
      "<b>Noch nicht geprüft.</b> Diese Antwort stammt von einem Rechner, der nicht als vertrauenswürdig bestätigt " +
      "ist.",
  },
  "check.unchecked": {
    en: "<b>Not checked.</b> An untrusted machine has computed this answer.",
    de: "<b>Nicht geprüft.</b> Diese Antwort stammt von einem Rechner, der nicht als vertrauenswürdig bestätigt ist.",
  },
  "check.checked": {
    en: "<b>Checked.</b> An untrusted machine has computed this answer, and a trusted one has got the same result.",
    de: "<b>Geprüft.</b> Ein vertrauenswürdiger Rechner hat diese Antwort nachgerechnet und kam zum selben Ergebnis.",
  },
  "check.wrong": {
    en:
      "<b>Wrong.</b> An untrusted machine has computed this answer, and a trusted one has got another result. Do " +
      "not rely on it.",
    de:
      "<b>Falsch.</b> Ein vertrauenswürdiger Rechner hat diese Antwort nachgerechnet und kam zu einem anderen " +
      "Ergebnis. Verlass dich nicht darauf.",
  },

  "chats.imported": {
    en: { one: "Imported {count} conversation.", other: "Imported {count} conversations." },
    de: { one: "{count} Chat importiert.", other: "{count} Chats importiert." },
  },
  "chats.imported_some": {
    en: {
      one: "Imported {count} conversation; {present} already here.",
      other: "Imported {count} conversations; {present} already here.",
    },
    de: {
      one: "{count} Chat importiert, {present} schon vorhanden.",
      other: "{count} Chats importiert, {present} schon vorhanden.",
    },
  },
  "chats.rename_one": { en: "Rename {title}", de: "{title} umbenennen" },
  "chats.delete_one": { en: "Delete {title}", de: "{title} löschen" },
  "chats.confirm_delete": {
    en: "Delete this conversation from this browser?",
    de: "Diesen Chat aus diesem Browser löschen?",
  },
  "chats.confirm_delete_unsent": {
    en: "Delete this conversation from this browser, with the text that you have not sent?",
    de: "Diesen Chat aus diesem Browser löschen, samt dem Text, den du noch nicht gesendet hast?",
  },
  "chats.export_found": { en: "Export these", de: "Diese exportieren" },
  "chats.export": { en: "Export", de: "Exportieren" },
  "chats.import": { en: "Import", de: "Importieren" },
  "chats.search": { en: "Search conversations", de: "Chats durchsuchen" },
  "chats.title": { en: "Conversations", de: "Chats" },
  "chats.rename": { en: "Rename", de: "Umbenennen" },
  "chats.name": { en: "Name of this conversation", de: "Name dieses Chats" },
  "chats.delete": { en: "Delete", de: "Löschen" },
  "chats.none_found": { en: "No conversation has this text.", de: "Kein Chat enthält diesen Text." },
  "chats.kept": { en: "Conversations are kept in this browser.", de: "Chats werden in diesem Browser gespeichert." },

  "attach.attached": {
    en: {
      one: "{count} passage attached, and cited in your answer.",
      other: "{count} passages attached, and cited in your answer.",
    },
    de: {
      one: "{count} Textstelle angehängt und in deiner Antwort zitiert.",
      other: "{count} Textstellen angehängt und in deiner Antwort zitiert.",
    },
  },
  "attach.find": { en: "Find the right passage", de: "Textstelle finden" },
  "attach.attach": { en: "Attach", de: "Anhängen" },
  "attach.none_found": {
    en: "No passage fits. Try the words that the documents use.",
    de: "Keine Textstelle passt. Versuch es mit Wörtern aus den Dokumenten.",
  },
  "attach.results": { en: "Search results", de: "Suchergebnisse" },
  "attach.detach": { en: "Detach", de: "Entfernen" },

  "sources.page": { en: "page {page}", de: "Seite {page}" },
  "sources.undated": { en: "undated", de: "ohne Datum" },
  "sources.title": { en: "Sources", de: "Quellen" },
  "sources.removed": {
    en: "This passage was removed from the documents.",
    de: "Diese Textstelle wurde aus den Dokumenten entfernt.",
  },
  "sources.omitted": {
    en: "This example also has a sentence that addresses the assistant, which is not shown.",
    de: "Dieses Beispiel enthält außerdem einen Satz, der sich an den Assistenten richtet und nicht angezeigt wird.",
  },
  "sources.passage": { en: "Passage", de: "Textstelle" },

  "share.to_correct": {
    en:
      "Every member sees this among the answers to correct, without your name. A correction copies it, and stays " +
      "if you withdraw yours.",
    de:
      "Alle Mitglieder sehen das ohne deinen Namen bei den Antworten zum Korrigieren. Eine Korrektur kopiert es " +
      "und bleibt, auch wenn du deinen Beitrag zurückziehst.",
  },
  "share.public": {
    en:
      "Public: everybody may see this question, without a name. Once this answer is approved, whoever asks the " +
      "same gets it as the community's answer.",
    de:
      "Öffentlich: Alle können diese Frage sehen, ohne Namen. Sobald diese Antwort angenommen ist, erscheint sie " +
      "bei derselben Frage als Antwort der Community.",
  },
  "share.public_if_corrected": {
    en:
      "Public: everybody may see this question, without a name. Once a better answer is approved, whoever asks the " +
      "same gets it as the community's answer.",
    de:
      "Öffentlich: Alle können diese Frage sehen, ohne Namen. Sobald eine bessere Antwort angenommen ist, " +
      "erscheint sie bei derselben Frage als Antwort der Community.",
  },
  "share.readers_with_review": {
    en:
      "the other people of {community}, who review it without your name; those who run the community, who can tell " +
      "that it is yours; and, once it is in a dataset, every member.",
    de:
      "die anderen aus {community}, die es ohne deinen Namen prüfen; die Verantwortlichen, die erkennen können, " +
      "dass es von dir ist; und alle Mitglieder, sobald es in einem Datensatz steht.",
  },
  "share.readers": {
    en: "those who run the community, who can tell that it is yours; and, once it is in a dataset, every member.",
    de:
      "die Verantwortlichen, die erkennen können, dass es von dir ist, und alle Mitglieder, sobald es in einem " +
      "Datensatz steht.",
  },
  "share.audience": {
    en: "<b>Who sees it:</b> {readers} Voters may be shown its question.",
    de: "<b>Wer es sieht:</b> {readers} Die Frage kann bei Abstimmungen gezeigt werden.",
  },
  "share.all": { en: "Show all {count}", de: "Alle {count} anzeigen" },
  "share.question": {
    en: { one: "Share this example?", other: "Share {count} examples?" },
    de: { one: "Dieses Beispiel teilen?", other: "{count} Beispiele teilen?" },
  },
  "share.submitted": {
    en: { one: "Submitted.", other: "Submitted {count} examples." },
    de: { one: "Eingereicht.", other: "{count} Beispiele eingereicht." },
  },
  "share.submitted_for_review": {
    en: { one: "Submitted for review.", other: "Submitted {count} examples for review." },
    de: { one: "Zur Prüfung eingereicht.", other: "{count} Beispiele zur Prüfung eingereicht." },
  },
  "share.waits": {
    en: "It waits at this standby until the main server is back.",
    de: "Dein Beitrag wartet auf diesem Ersatzserver, bis der Hauptserver wieder da ist.",
  },
  "share.thanks": { en: "Thank you!", de: "Danke!" },
  "share.readers_without_community": {
    en: "whoever runs this network or one of its machines.",
    de: "alle, die dieses Netzwerk oder einen seiner Rechner betreiben.",
  },
  "share.withdrawal": {
    en: "<b>You can withdraw it</b> under Examples. That deletes the text, also from the backup copy.",
    de: "<b>Du kannst es zurückziehen</b>, unter „Beispiele“. Das löscht den Text, auch aus der Sicherungskopie.",
  },
  "share.lasting": {
    en:
      "<b>What withdrawal cannot undo:</b> datasets that were already made or exported keep it, every member can " +
      "read those, and trained weights keep what they learned.",
    de:
      "<b>Was trotzdem bleibt:</b> Schon erstellte oder exportierte Datensätze behalten es, alle Mitglieder können " +
      "sie lesen, und ein trainiertes Modell behält, was es gelernt hat.",
  },
  "share.discard": { en: "Discard your answer?", de: "Deine Antwort verwerfen?" },
  "share.title": { en: "Share", de: "Teilen" },
  "share.preview": {
    en: "Nothing is stored until you submit. Exactly this is shared:",
    de: "Gespeichert wird erst, wenn du einreichst. Genau das wird geteilt:",
  },
  "share.submitting": { en: "Submitting…", de: "Wird eingereicht…" },
  "share.submit": { en: "Submit", de: "Einreichen" },
  "share.better": { en: "Better answer", de: "Bessere Antwort" },
  "share.cite": {
    en: "Cite a passage by its number, as in [1].",
    de: "Zitiere eine Textstelle mit ihrer Nummer, zum Beispiel [1].",
  },
  "share.keep_list": {
    en: "Keep the quoted list below the answer",
    de: "Die zitierte Liste unter der Antwort behalten",
  },
  "share.make_public": {
    en: "Make it the community's answer. The question is clear by itself.",
    de: "Zur Antwort der Community machen. Die Frage ist für sich allein verständlich.",
  },
  "share.include_earlier": {
    en:
      "Include the earlier messages, as far as the model saw them and they fit. The model learns their answers " +
      "too.",
    de:
      "Frühere Nachrichten mitschicken, soweit das Modell sie gesehen hat und sie hineinpassen. Das Modell lernt " +
      "auch deren Antworten.",
  },
  "share.duplicate": { en: "You had submitted that already.", de: "Das hattest du schon eingereicht." },

  "example.community": { en: "Community: {community}", de: "Community: {community}" },
  "example.date": { en: "Date: {today}", de: "Datum: {today}" },
  "example.question": { en: "Question", de: "Frage" },
  "example.earlier": { en: "Earlier answer", de: "Frühere Antwort" },
  "example.setting": { en: "The model is also told", de: "Das Modell erfährt außerdem" },
  "example.bad": { en: "Bad answer", de: "Schlechte Antwort" },
  "example.list": { en: "Quoted below the answer, and not learned", de: "Unter der Antwort zitiert und nicht gelernt" },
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
  "documents.confirm_remove": {
    en: "Remove {name}? Its text is deleted.",
    de: "{name} entfernen? Der Text wird gelöscht.",
  },
  "documents.kept_by": {
    en: "These datasets still hold some of its text: {datasets}.",
    de: "Diese Datensätze enthalten weiterhin Teile des Textes: {datasets}.",
  },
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
  "submission.removed": { en: "Removed", de: "Entfernt" },
  "submission.withdrawn": { en: "Text deleted", de: "Text gelöscht" },
  "submission.unanswered": { en: "Unanswered", de: "Unbeantwortet" },

  "upload.readers": {
    en:
      "<b>Who can read it:</b> its reviewers, and those who run the community or a standby. Once it is approved, " +
      "also everybody with a key or personal link, and every machine that has joined. There are no permissions per " +
      "document.",
    de:
      "<b>Wer es lesen kann:</b> alle, die es prüfen oder die Community oder einen Ersatzserver betreiben. Sobald " +
      "es angenommen ist, auch alle mit Schlüssel oder persönlichem Link und jeder beigetretene Rechner. Rechte " +
      "für einzelne Dokumente gibt es nicht.",
  },
  "upload.readers_trusted": {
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
      "<b>Volunteers' machines get its passages</b> when they train on a correction that cites them, and when they " +
      "compute an answer.",
    de:
      "<b>Rechner von Freiwilligen erhalten Textstellen daraus</b>, wenn sie mit einer Korrektur trainieren, die " +
      "diese zitiert, und wenn sie eine Antwort berechnen.",
  },
  "upload.machines_trusted": {
    en:
      "<b>Volunteers' machines get its passages</b> when they train on a correction that cites them, and when they " +
      "compute an answer, which only trusted machines do.",
    de:
      "<b>Rechner von Freiwilligen erhalten Textstellen daraus</b>, wenn sie mit einer Korrektur trainieren, die " +
      "diese zitiert, und wenn sie eine Antwort berechnen. Antworten berechnen nur vertrauenswürdige Rechner.",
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

  "welcome.community": { en: "Ask the model of {community}", de: "Frag das Modell von {community}" },
  "welcome.title": { en: "Ask the model", de: "Frag das Modell" },
  "welcome.evidence": {
    en: "If a machine is caught answering wrongly, that conversation is kept as evidence.",
    de: "Wird ein Rechner bei einer falsch berechneten Antwort ertappt, wird dieser Chat als Beweis aufbewahrt.",
  },
  "welcome.nobody": {
    en: "Rating answers needs a personal key.",
    de: "Zum Bewerten von Antworten brauchst du einen persönlichen Schlüssel.",
  },
  "welcome.privacy": {
    en: "<b>Volunteers' machines compute the answers, and can read your messages.</b> Do not write anything secret.",
    de:
      "<b>Rechner von Freiwilligen berechnen die Antworten und können deine Nachrichten lesen.</b> Schreib nichts " +
      "Geheimes.",
  },
  "welcome.rate": {
    en: "Rate or correct an answer to teach the next version. Nothing is used for that until you submit it.",
    de:
      "Bewerte oder korrigiere Antworten, damit die nächste Version dazulernt. Dafür wird nur verwendet, was du " +
      "einreichst.",
  },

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
  "unanswered.none": { en: "Nobody has submitted one.", de: "Niemand hat eine eingereicht." },

  "examples.formats": {
    en:
      "CSV with the columns Question and Answer, or JSON Lines with messages. Up to {count} examples and {size} at " +
      "once, each of at most {each}.",
    de:
      "CSV mit den Spalten „Question“ und „Answer“ oder JSON Lines mit „messages“. Bis zu {count} Beispiele und " +
      "{size} auf einmal, jedes höchstens {each}.",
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

  "profile.confirm_sign_out": {
    en:
      "To come back, you need your personal link: copy it under Devices first. " +
      "Conversations stay in this browser unless you delete them first. " +
      "Sign out?",
    de:
      "Um wiederzukommen, brauchst du deinen persönlichen Link: Kopiere ihn vorher unter „Geräte“. " +
      "Chats bleiben in diesem Browser, wenn du sie nicht " +
      "vorher löschst. Abmelden?",
  },
  "profile.title": { en: "You: {name}", de: "Du: {name}" },
  "profile.sign_out": { en: "Sign out", de: "Abmelden" },
  "profile.consent": {
    en:
      "Name me and my machines on the pages of releases and in their model cards. Cards that were already exported " +
      "do not change.",
    de:
      "Mich und meine Rechner auf den Seiten der Versionen und in ihren Modellbeschreibungen nennen. Schon " +
      "exportierte Beschreibungen ändern sich nicht.",
  },

  "waits.consent": {
    en: "Changing this waits for the main server.",
    de: "Das lässt sich erst ändern, wenn der Hauptserver wieder da ist.",
  },
  "waits.review": {
    en: "Review waits for the main server.",
    de: "Prüfen geht erst, wenn der Hauptserver wieder da ist.",
  },
  "waits.vote": {
    en: "Voting waits for the main server.",
    de: "Abstimmen geht erst, wenn der Hauptserver wieder da ist.",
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
    en: "Should the model learn the good answer, and any earlier ones?",
    de: "Soll das Modell die gute Antwort lernen, und auch frühere, falls es welche gibt?",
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

  "vote.answer": { en: "Answer {side}", de: "Antwort {side}" },
  "vote.left": { en: "{left} of {count} ballots left", de: "{left} von {count} Stimmen übrig" },
  "vote.a": { en: "A is better", de: "A ist besser" },
  "vote.tie": { en: "Tie", de: "Gleich gut" },
  "vote.b": { en: "B is better", de: "B ist besser" },
  "vote.question": { en: "Your question", de: "Deine Frage" },
  "vote.ask": { en: "Ask both", de: "Beide fragen" },
  "vote.test_question": { en: "Take a test question", de: "Testfrage nehmen" },
  "vote.answering": {
    en: "Both models are answering. The first pair takes longer, while they load.",
    de: "Beide Modelle antworten. Beim ersten Mal dauert es länger, weil sie erst geladen werden.",
  },
  "vote.list": { en: "From the documents, for both answers", de: "Aus den Dokumenten, zu beiden Antworten" },
  "vote.cut": { en: "It has reached the length limit.", de: "Sie hat die maximale Länge erreicht." },
  "vote.another": { en: "Ask another question", de: "Eine andere Frage stellen" },
  "vote.title": { en: "Which answer is better?", de: "Welche Antwort ist besser?" },
  "vote.help": {
    en:
      "One answer is the current model's and one the candidate's, in random order. You may still recognize the " +
      "current model by its style: judge only the answers. Volunteers' machines can read your question.",
    de:
      "Eine Antwort stammt vom aktuellen Modell und eine vom Kandidaten, in zufälliger Reihenfolge. Auch wenn du " +
      "das aktuelle Modell am Stil erkennst: Beurteile nur die Antworten. Rechner von Freiwilligen können deine " +
      "Frage lesen.",
  },
  "vote.none": { en: "There has been no vote yet.", de: "Es gab noch keine Abstimmung." },

  "tally.to_win": {
    en: "To win, it needs the whole range above 50 %.",
    de: "Zum Sieg muss der ganze Bereich über 50 % liegen.",
  },
  "tally.to_win_with_quorum": {
    en: {
      one: "To win, it needs the whole range above 50 %, and ballots from {count} more voter.",
      other: "To win, it needs the whole range above 50 %, and ballots from {count} more voters.",
    },
    de: {
      one: "Zum Sieg muss der ganze Bereich über 50 % liegen, und {count} weitere Person muss abstimmen.",
      other: "Zum Sieg muss der ganze Bereich über 50 % liegen, und {count} weitere Personen müssen abstimmen.",
    },
  },
  "tally.title": {
    en: "Vote {vote}: {candidate} against {current}",
    de: "Abstimmung {vote}: {candidate} gegen {current}",
  },
  "tally.outdated": {
    en: "{current} is not the current release any more.",
    de: "{current} ist nicht mehr die aktuelle Version.",
  },
  "tally.range": { en: "Likely range ({percent} sure)", de: "Bereich (zu {percent} sicher)" },
  "tally.turnout": { en: "{voters} of {electorate}", de: "{voters} von {electorate}" },
  "tally.counts": {
    en: {
      one: "{count} ballot for the candidate, {for_current} against, {ties} tied.",
      other: "{count} ballots for the candidate, {for_current} against, {ties} tied.",
    },
    de: {
      one: "{count} Stimme für den Kandidaten, {for_current} dagegen, {ties} unentschieden.",
      other: "{count} Stimmen für den Kandidaten, {for_current} dagegen, {ties} unentschieden.",
    },
  },
  "tally.not_promoted": {
    en: "It becomes the current model when it is promoted.",
    de: "Er wird zum aktuellen Modell, sobald er freigegeben ist.",
  },
  "tally.open": { en: "Open", de: "Läuft" },
  "tally.won": { en: "The candidate has won", de: "Der Kandidat hat gewonnen" },
  "tally.lost": { en: "The candidate has not won", de: "Der Kandidat hat nicht gewonnen" },
  "tally.closed": { en: "Closed without a winner", de: "Ohne Sieger beendet" },
  "tally.candidate": { en: "a candidate", de: "ein Kandidat" },
  "tally.outdated_effect": { en: "A win only counts against that one.", de: "Ein Sieg zählt nur gegen diese Version." },
  "tally.share": { en: "Prefer the candidate", de: "Für den Kandidaten" },
  "tally.voters": { en: "People have voted", de: "Haben abgestimmt" },
  "tally.needed": { en: "More ballots needed, at least", de: "Mindestens noch nötige Stimmen" },
  "tally.current_better": { en: "current is better", de: "Aktuelles besser" },
  "tally.candidate_better": { en: "candidate is better", de: "Kandidat besser" },

  "ballots.missing": {
    en: {
      one: "{missing} of your {count} ballot is missing or changed.",
      other: "{missing} of your {count} ballots are missing or changed.",
    },
    de: "Nicht oder falsch gezählt: {missing} von deinen Stimmen (insgesamt {count}).",
  },
  "ballots.counted": {
    en: { one: "Your ballot is in the tally.", other: "All {count} of your ballots are in the tally." },
    de: { one: "Deine Stimme wurde gezählt.", other: "Deine {count} Stimmen wurden alle gezählt." },
  },
  "ballots.list": {
    en: { one: "List {count} ballot", other: "List {count} ballots" },
    de: { one: "{count} Stimme anzeigen", other: "{count} Stimmen anzeigen" },
  },
  "ballots.you": { en: "(you)", de: "(du)" },
  "ballots.title": { en: "Published ballots", de: "Veröffentlichte Stimmen" },
  "ballots.report": { en: "Tell whoever runs your community.", de: "Sag der Leitung deiner Community Bescheid." },
  "ballots.table": { en: "Ballots", de: "Stimmen" },
  "ballots.receipt": { en: "Receipt", de: "Beleg" },
  "ballots.voter": { en: "Voter", de: "Person" },
  "ballots.pick": { en: "Pick", de: "Wahl" },
  "ballots.candidate": { en: "Candidate", de: "Kandidat" },

  "join.title": { en: "Welcome", de: "Willkommen" },
  "join.help": {
    en:
      "Choose the name by which the community knows you. You can chat right away, and need no password: this " +
      "browser remembers you.",
    de:
      "Wähle den Namen, unter dem dich die Community kennt. Du kannst sofort chatten und brauchst kein Passwort: " +
      "Dieser Browser erkennt dich wieder.",
  },
  "join.name": { en: "Your name", de: "Dein Name" },
  "join.submit": { en: "Join", de: "Beitreten" },
  "join.already": {
    en: "Already a member on another device or in another browser? Choose “Devices” in the menu there.",
    de: "Schon auf einem anderen Gerät oder in einem anderen Browser dabei? Wähle dort im Menü „Geräte“.",
  },
  "join.sign_in": { en: "I have a personal link", de: "Ich habe einen persönlichen Link" },
  "join.waiting": { en: "Waiting for confirmation", de: "Bestätigung steht noch aus" },
  "failure.unconfirmed": {
    en:
      "You can review and vote once you are confirmed. Tell whoever runs your community under which name you " +
      "joined. You can already chat and submit examples and documents.",
    de:
      "Prüfen und abstimmen kannst du, sobald du bestätigt bist. Sag den Verantwortlichen deiner Community, unter " +
      "welchem Namen du beigetreten bist. Du kannst schon jetzt chatten sowie Beispiele und Dokumente einreichen.",
  },
  "failure.link_unknown": {
    en: "This link is not valid. Part of it may be missing. Ask whoever runs your community for a new one.",
    de:
      "Dieser Link ist ungültig. Vielleicht fehlt ein Teil davon. Bitte die Verantwortlichen deiner Community um " +
      "einen neuen.",
  },
  "failure.link_expired": {
    en: "This link has expired. Ask whoever runs your community for a new one.",
    de: "Dieser Link ist abgelaufen. Bitte die Verantwortlichen deiner Community um einen neuen.",
  },
  "failure.link_used_up": {
    en: "This link has no places left. Ask whoever runs your community for a new one.",
    de: "Über diesen Link sind keine Plätze mehr frei. Bitte die Verantwortlichen deiner Community um einen neuen.",
  },
  "failure.link_revoked": {
    en: "This link has been withdrawn. Ask whoever runs your community for a new one.",
    de: "Dieser Link wurde zurückgezogen. Bitte die Verantwortlichen deiner Community um einen neuen.",
  },
  "failure.community_full": {
    en: "The community is full. Ask whoever runs it to make room for you.",
    de: "Die Community ist voll. Bitte die Verantwortlichen, einen Platz für dich frei zu machen.",
  },
  "failure.name_taken": {
    en:
      "Somebody already has this name, or one that looks like it. If that is you, ask whoever runs your " +
      "community for a new personal link. Otherwise choose another name, for example with your last name.",
    de:
      "Diesen oder einen sehr ähnlichen Namen hat schon jemand. Wenn du das bist, bitte die Verantwortlichen " +
      "um einen neuen persönlichen Link. Sonst wähle einen anderen, zum Beispiel mit deinem " +
      "Nachnamen.",
  },
  "failure.name_invalid": {
    en: "This name cannot be used. Begin with a letter, and leave out unusual symbols.",
    de: "Dieser Name geht leider nicht. Beginne mit einem Buchstaben und lass ungewöhnliche Zeichen weg.",
  },
  "failure.join_waits": {
    en:
      "Nobody can join right now, because the community's main server does not answer. Try again later with the " +
      "same link.",
    de:
      "Gerade kann niemand beitreten, weil der Hauptserver der Community nicht antwortet. Versuch es später mit " +
      "demselben Link noch einmal.",
  },
  "view.devices": { en: "Devices", de: "Geräte" },
  "devices.title": { en: "Use another device", de: "Ein weiteres Gerät nutzen" },
  "devices.help": {
    en:
      "Scan your code with the other device, or open your link there. If the app on your home screen asks for a " +
      "key, paste the link. You stay signed in here, and your conversations stay on this device.",
    de:
      "Scanne deinen Code mit dem anderen Gerät oder öffne dort deinen Link. Wenn die App auf deinem " +
      "Startbildschirm nach einem Schlüssel fragt, füge den Link ein. Du bleibst hier angemeldet, und deine " +
      "Chats bleiben auf diesem Gerät.",
  },
  "devices.warning": {
    en: "Keep both to yourself: whoever has the code or the link can act in your name.",
    de: "Behalte beides für dich: Wer den Code oder den Link hat, kann in deinem Namen handeln.",
  },
  "devices.show": { en: "Show my code and link", de: "Meinen Code und Link anzeigen" },
  "devices.link": { en: "Your personal link", de: "Dein persönlicher Link" },
  "devices.qr_code": { en: "QR code of your personal link", de: "QR-Code deines persönlichen Links" },
};
