// The catalog's texts for the chat.

export default {
  "answer.interrupted": { en: "Interrupted.", de: "Unterbrochen." },
  "answer.no_room": {
    en: "Your message left no room for passages of the documents.",
    de: "Neben deiner Nachricht war kein Platz mehr für Textstellen aus den Dokumenten.",
  },
  "answer.indexing": {
    en: "The search may have missed something: documents were still being indexed when this answer was written.",
    de: "Die Suche hat vielleicht etwas übersehen: Als diese Antwort entstand, wurden noch Dokumente eingelesen.",
  },
  "answer.cut": { en: "The answer has reached its length limit.", de: "Die Antwort hat ihre maximale Länge erreicht." },
  "answer.stopped": { en: "Stopped.", de: "Angehalten." },
  "answer.yours": { en: "Your answer.", de: "Deine Antwort." },
  "answer.submission": { en: "Your submission: {status}.", de: "Dein Beitrag: {status}." },
  "answer.of_community": {
    en: "<b>The community's answer of {date}</b> to {question}",
    de: "<b>Antwort der Community vom {date}</b> auf {question}",
  },
  "answer.good": { en: "Good", de: "Gut" },
  "answer.bad": { en: "Bad", de: "Schlecht" },
  "answer.improve": { en: "Write a better one", de: "Verbessern" },
  "answer.continue": { en: "Continue your answer", de: "Weiterschreiben" },
  "answer.retry": { en: "Retry", de: "Nochmal" },
  "answer.explain": { en: "Explain", de: "Erklären" },
  "answer.ask_model": { en: "Ask the model instead", de: "Stattdessen das Modell fragen" },
  "answer.generated": {
    en: "The model's own words, which can be wrong",
    de: "Worte des Modells, die falsch sein können",
  },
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
  "answer.waiting_again": { en: "Waiting for a new answer…", de: "Warten auf eine neue Antwort…" },
  "answer.kept": { en: "The conversation stays as it was.", de: "Der Chat bleibt, wie er war." },
  "answer.reasoning": { en: "Reasoning", de: "Gedankengang" },
  "answer.copy_code": { en: "Copy the code", de: "Code kopieren" },

  "quote.choosing": { en: "The model is looking for the best text…", de: "Das Modell sucht die beste Stelle…" },
  "quote.chosen": { en: "The model's choice", de: "Vom Modell gewählt" },
  "quote.earlier": { en: "Earlier", de: "Früher" },
  "quote.later": { en: "Later", de: "Später" },

  "serving.quotes_only": {
    en: "The model is not available now. You can still ask, and get quotes from the documents.",
    de: "Das Modell ist gerade nicht verfügbar. Du kannst trotzdem fragen und bekommst Zitate aus den Dokumenten.",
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
  "serving.no_connection": { en: "The server does not reply right now.", de: "Der Server antwortet gerade nicht." },
  "serving.asking_again": {
    en: "The connection broke, so your question is asked again.",
    de: "Die Verbindung ist abgebrochen, deshalb wird deine Frage noch einmal gestellt.",
  },
  "serving.stalled": {
    en: "The answer has paused, because its machine or the connection is slow or lost.",
    de: "Die Antwort stockt, weil ihr Rechner oder die Verbindung langsam oder ausgefallen ist.",
  },
  "serving.place": { en: "You are number {place} in the queue.", de: "Du bist Nummer {place} in der Warteschlange." },
  "serving.next": { en: "You are next.", de: "Du bist als Nächstes dran." },
  "serving.progress": { en: "Loading", de: "Ladefortschritt" },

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
  "settings.release": { en: "Version of the model: {name}", de: "Version des Modells: {name}" },
  "settings.default": { en: "the model's own", de: "wie vom Modell vorgegeben" },
  "settings.reset": { en: "Use the model's temperature", de: "Temperatur des Modells verwenden" },
  "settings.documents": { en: "Use the documents", de: "Dokumente verwenden" },
  "settings.think": { en: "Think first (slower)", de: "Erst nachdenken (langsamer)" },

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
  "chats.safari": {
    en: "Safari may delete your conversations after a week without a visit, except in the app on your home screen.",
    de: "Safari kann deine Chats nach einer Woche ohne Besuch löschen, außer in der App auf deinem Home-Bildschirm.",
  },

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
  "attach.which": {
    en: "Choose the text that answers ({count} chosen)",
    de: "Passenden Text wählen ({count} gewählt)",
  },
  "attach.answers": { en: "This answers it: quote it", de: "Das beantwortet die Frage: zitieren" },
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
    en: "This passage is no longer in the current documents.",
    de: "Diese Textstelle steht nicht mehr in den aktuellen Dokumenten.",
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
  "share.correction": { en: "Correct the answer", de: "Antwort verbessern" },
  "share.sources": { en: "Passages and preview", de: "Textstellen und Vorschau" },
  "share.details": { en: "Details", de: "Einzelheiten" },
  "share.seen_by_everybody": {
    en: "Everybody may see this, but only those who run the community can tell that it is yours.",
    de: "Alle können das sehen, aber nur die Verantwortlichen erkennen, dass es von dir ist.",
  },
  "share.seen_by_members": {
    en: "Members may see this, but only those who run the community can tell that it is yours.",
    de: "Mitglieder können das sehen, aber nur die Verantwortlichen erkennen, dass es von dir ist.",
  },
  "share.seen_by_operators": {
    en: "Whoever runs this network or one of its machines can see this.",
    de: "Wer dieses Netzwerk oder einen seiner Rechner betreibt, kann das sehen.",
  },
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
  "share.retrying": {
    en: "The server cannot be reached at the moment. The page keeps trying.",
    de: "Der Server ist gerade nicht erreichbar. Die Seite versucht es weiter.",
  },
  "share.submitting": { en: "Submitting…", de: "Wird eingereicht…" },
  "share.submit": { en: "Submit", de: "Einreichen" },
  "share.better": { en: "Better answer", de: "Bessere Antwort" },
  "share.cite": {
    en: "Cite a passage by its number, as in [1].",
    de: "Zitiere eine Textstelle mit ihrer Nummer, zum Beispiel [1].",
  },
  "share.make_public": {
    en: "Make it the community's answer. The question is clear by itself.",
    de: "Zur Antwort der Community machen. Die Frage ist für sich allein verständlich.",
  },
  "share.too_long": {
    en: "A question of over {most} characters gets no community's answer, so yours is only used for training.",
    de:
      "Für eine Frage mit mehr als {most} Zeichen gibt es keine Antwort der Community. Deine Antwort dient deshalb " +
      "nur dem Training.",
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

  "welcome.community": { en: "Ask the model of {community}", de: "Frag das Modell von {community}" },
  "welcome.title": { en: "Ask the model", de: "Frag das Modell" },
  "welcome.documents": {
    en: "Ask about anything in the community's documents, such as {names}.",
    de: "Frag nach allem, was in euren Dokumenten steht, etwa in {names}.",
  },
  "welcome.anything": {
    en: "Ask a question, or have a text written, shortened or explained.",
    de: "Stell eine Frage oder lass dir einen Text schreiben, kürzen oder erklären.",
  },
  "welcome.examples": { en: "Others have asked:", de: "Andere haben gefragt:" },
  "welcome.nobody": {
    en: "Rating answers needs a personal key.",
    de: "Zum Bewerten von Antworten brauchst du einen persönlichen Schlüssel.",
  },
  "readers.network": {
    en: "The machines of this network compute the answers, and can read your messages.",
    de: "Die Rechner dieses Netzwerks berechnen die Antworten und können deine Nachrichten lesen.",
  },
  "readers.trusted": {
    en: "Only the community's trusted machines, and your own, can read your messages.",
    de: "Nur die vertrauenswürdigen Rechner der Community und deine eigenen können deine Nachrichten lesen.",
  },
  "readers.members": {
    en: "The machines of other members may compute the answers, and can read your messages.",
    de: "Rechner anderer Mitglieder dürfen die Antworten berechnen und können deine Nachrichten lesen.",
  },
  "readers.public": {
    en: "In this open community, anybody's machine may compute the answers, and can read your messages.",
    de: "In dieser offenen Community darf jeder Rechner die Antworten berechnen und kann deine Nachrichten lesen.",
  },
  "readers.help": {
    en: "Only trusted machines and your own can read your messages, unless the chat says otherwise above its field.",
    de:
      "Nur vertrauenswürdige Rechner und deine eigenen können deine Nachrichten lesen, außer der Chat sagt über " +
      "dem Eingabefeld etwas anderes.",
  },
  "readers.open": {
    en: "Let other members' machines answer me too",
    de: "Auch Rechner anderer Mitglieder dürfen mir antworten",
  },
  "readers.open_help": {
    en:
      "This helps when the trusted machines are busy, or too small for the model. Their owners could read your " +
      "messages. It applies to all your chats, and to your API key.",
    de:
      "Das hilft, wenn die vertrauenswürdigen Rechner ausgelastet oder für das Modell zu klein sind. Wem sie " +
      "gehören, könnte deine Nachrichten lesen. Es gilt für alle deine Chats und deinen API-Schlüssel.",
  },
  "welcome.help": { en: "How it works", de: "So funktioniert es" },
};
