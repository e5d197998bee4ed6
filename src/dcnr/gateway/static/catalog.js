// Every text that a member can see, in each language. `{name}` is a placeholder. A text with plural forms chooses one
// by the value `count`. `failure.REASON` explains an error with that reason, and says what to do or whom to ask.

export const LANGUAGES = ["en", "de"];

export const CATALOG = {
  "common.details": { en: "Technical details", de: "Technische Details" },
  "common.show_more_of": { en: "Show more of {count}", de: "Mehr anzeigen (insgesamt {count})" },
  "common.loading": { en: "Loading…", de: "Wird geladen…" },
  "common.try_again": { en: "Try again", de: "Erneut versuchen" },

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
    en: "This key is not valid, or not any more. Ask whoever runs your community for a new link.",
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
    en:
      "Answers cannot be checked at the moment, so read them with care. If it lasts, tell whoever runs your " +
      "community.",
    de:
      "Antworten können zurzeit nicht geprüft werden, lies sie also kritisch. Wenn es so bleibt, sag den " +
      "Verantwortlichen deiner Community Bescheid.",
  },
  "failure.stale": {
    en: "The connection is broken. What you see may be old. Trying again…",
    de: "Die Verbindung ist unterbrochen. Was du siehst, ist vielleicht veraltet. Neuer Versuch läuft…",
  },

  "page.live": { en: "Live", de: "Verbunden" },
  "page.not_connected": { en: "Not connected", de: "Getrennt" },
  "page.views": { en: "Views", de: "Ansichten" },
  "page.connecting": { en: "Connecting…", de: "Verbindung wird aufgebaut…" },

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

  "sign_in.title": { en: "See more", de: "Anmelden" },
  "sign_in.help": {
    en:
      "To chat and vote, open your personal link or enter your key. Names and curves need an API key of this " +
      "gateway. This browser remembers the key.",
    de:
      "Öffne zum Chatten und Abstimmen deinen persönlichen Link oder gib deinen Schlüssel ein. Für die Verwaltung " +
      "brauchst du einen API-Schlüssel. Dieser Browser merkt sich den Schlüssel.",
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

  "serving.calibrating": {
    en: "The model is new here. For a few minutes, it may answer even if the documents do not say.",
    de:
      "Das Modell ist neu hier. Ein paar Minuten lang antwortet es vielleicht auch dann, wenn in den Dokumenten " +
      "nichts dazu steht.",
  },
  "serving.loading": {
    en: "The model is loading. You can type already.",
    de: "Das Modell wird geladen. Du kannst schon schreiben.",
  },
  "serving.loaded": {
    en: "The model is loading: {percent} %. You can type already.",
    de: "Das Modell wird geladen: {percent} %. Du kannst schon schreiben.",
  },
  "serving.busy": {
    en: {
      one: "The machines are busy: {count} request in the queue.",
      other: "The machines are busy: {count} requests in the queue.",
    },
    de: {
      one: "Die Rechner sind ausgelastet: {count} Anfrage wartet.",
      other: "Die Rechner sind ausgelastet: {count} Anfragen warten.",
    },
  },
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

  "settings.temperature": { en: "Temperature: {value}", de: "Temperatur: {value}" },
  "settings.system": { en: "System prompt", de: "Anweisung an das Modell" },
  "settings.default": { en: "the model's own", de: "wie vom Modell vorgegeben" },
  "settings.reset": { en: "Use the model's temperature", de: "Temperatur des Modells verwenden" },
  "settings.documents": { en: "Use the documents", de: "Dokumente verwenden" },
  "settings.think": { en: "Think first (slower)", de: "Erst nachdenken (langsamer)" },

  "releases.current": { en: "current", de: "aktuell" },
};
