// The catalog's texts for the explanations of errors.

export default {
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
    en: "Your link is not valid, or not any more. Ask an organizer for a new one.",
    de: "Dein Link gilt nicht oder nicht mehr. Bitte das Orga-Team um einen neuen.",
  },
  "failure.not_signed_out": {
    en:
      "You are still signed in, because this address does not answer. Try again later, or delete this site's data " +
      "in the browser's settings.",
    de:
      "Du bist noch angemeldet, weil diese Adresse nicht antwortet. Versuch es später noch einmal oder lösche die " +
      "Daten dieser Website in den Einstellungen des Browsers.",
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
  "failure.server_full": {
    en:
      "The server's disk is full, so this was not saved. Tell an organizer, and try again later. You can still ask " +
      "questions and withdraw what you have submitted.",
    de:
      "Der Speicher des Servers ist voll, deshalb wurde das nicht gesichert. Sag dem Orga-Team Bescheid und " +
      "versuche es später noch einmal. Fragen stellen und Eingereichtes zurückziehen kannst du weiterhin.",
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
    en: "This needs a personal key. Open your personal link, or ask an organizer for one.",
    de:
      "Dafür brauchst du einen persönlichen Schlüssel. Öffne deinen persönlichen Link oder bitte das Orga-Team um " +
      "einen.",
  },
  "failure.no_machine": {
    en:
      "The model cannot answer now, because no machine is ready to run it. If that lasts, ask whoever runs " +
      "your community to switch one on.",
    de:
      "Das Modell kann gerade nicht antworten, weil kein Rechner dafür bereit ist. Wenn das so bleibt, " +
      "bitte die Verantwortlichen deiner Community, einen einzuschalten.",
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
      "This needs one of the community's trusted machines, and none is ready. If that lasts, ask whoever runs " +
      "your community to switch one on.",
    de:
      "Dafür ist ein vertrauenswürdiger Rechner nötig, und keiner ist bereit. Wenn das so bleibt, " +
      "bitte die Verantwortlichen deiner Community, einen einzuschalten.",
  },
  "failure.no_own_machine": {
    en:
      "None of the community's trusted machines is ready. Ask whoever runs your community to switch one on. A " +
      "computer that you lend can answer you too.",
    de:
      "Kein vertrauenswürdiger Rechner ist bereit. Bitte die Verantwortlichen deiner Community, einen " +
      "einzuschalten. Auch ein Rechner, den du selbst bereitstellst, kann dir antworten.",
  },
  "failure.closed_questions": {
    en:
      "None of the community's trusted machines can answer now. Other members' machines can, if you allow that " +
      "under Settings, and so can a computer that you lend.",
    de:
      "Gerade kann kein vertrauenswürdiger Rechner antworten. Die Rechner anderer Mitglieder können es, wenn du " +
      "das in den Einstellungen erlaubst, und auch einer, den du selbst bereitstellst.",
  },
  "failure.failed_check": {
    en: "The answer could not be confirmed by a second machine. Ask again.",
    de: "Die Antwort konnte nicht von einem zweiten Rechner bestätigt werden. Frag noch einmal.",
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
    en: "No examples could be read from this file. Save it as CSV, with Question and Answer in the first row.",
    de:
      "Aus dieser Datei ließen sich keine Beispiele lesen. Speichere sie als CSV, mit „Frage“ und „Antwort“ in der " +
      "ersten Zeile.",
  },
  "failure.bad_example": {
    en: "One example in this file cannot be read. The details name its line: correct or remove it, and upload again.",
    de:
      "Ein Beispiel in dieser Datei ist nicht lesbar. Die Details nennen seine Zeile: Korrigiere oder entferne sie " +
      "und lade die Datei neu hoch.",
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
  "failure.vote_closed": {
    en: "This vote has ended, and takes no more ballots.",
    de: "Diese Abstimmung ist beendet und nimmt keine Stimmen mehr an.",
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
    en: "There is no test question for you: ask one of your own.",
    de: "Es gibt keine Testfrage für dich. Stell eine eigene.",
  },
  "failure.pair_forgotten": {
    en: "These two answers have expired, so your pick was not counted. Ask again.",
    de: "Diese beiden Antworten sind abgelaufen, deine Wahl wurde deshalb nicht gezählt. Frag noch einmal.",
  },
  "failure.pair_lost": {
    en: "The server that had these two answers is off, so your pick may not have been counted. Ask again.",
    de: "Der Server mit diesen beiden Antworten ist aus, deine Wahl wurde vielleicht nicht gezählt. Frag noch einmal.",
  },
  "failure.unconfirmed": {
    en: "You can do this once you are confirmed. Tell an organizer under which name you joined.",
    de: "Das geht, sobald du bestätigt bist. Sag dem Orga-Team, unter welchem Namen du beigetreten bist.",
  },
  "failure.link_unknown": {
    en: "This link is not valid. Part of it may be missing. Ask an organizer for a new one.",
    de: "Dieser Link ist ungültig. Vielleicht fehlt ein Teil davon. Bitte das Orga-Team um einen neuen.",
  },
  "failure.link_expired": {
    en: "This link has expired. Ask an organizer for a new one.",
    de: "Dieser Link ist abgelaufen. Bitte das Orga-Team um einen neuen.",
  },
  "failure.link_used_up": {
    en: "This link has no places left. Ask an organizer for a new one.",
    de: "Über diesen Link sind keine Plätze mehr frei. Bitte das Orga-Team um einen neuen.",
  },
  "failure.link_revoked": {
    en: "This link has been withdrawn. Ask an organizer for a new one.",
    de: "Dieser Link wurde zurückgezogen. Bitte das Orga-Team um einen neuen.",
  },
  "failure.community_full": {
    en: "The community is full. Ask an organizer to make room for you.",
    de: "Die Community ist voll. Bitte das Orga-Team, einen Platz für dich frei zu machen.",
  },
  "failure.name_taken": {
    en:
      "Somebody already has this name, or one that looks like it. If that is you, ask an organizer for a new " +
      "personal link. Otherwise choose another name, for example with your last name.",
    de:
      "Diesen oder einen sehr ähnlichen Namen hat schon jemand. Wenn du das bist, bitte das Orga-Team um einen " +
      "neuen persönlichen Link. Sonst wähle einen anderen, zum Beispiel mit deinem Nachnamen.",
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
};
