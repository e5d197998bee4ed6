// The catalog's texts for the frame of the pages, signing in, joining and help.

export default {
  "common.details": { en: "Technical details", de: "Technische Details" },
  "common.show_more_of": { en: "Show more of {count}", de: "Mehr anzeigen (insgesamt {count})" },
  "common.loading": { en: "Loading…", de: "Wird geladen…" },
  "common.try_again": { en: "Try again", de: "Erneut versuchen" },
  "common.discard": { en: "Discard your changes?", de: "Deine Änderungen verwerfen?" },
  "common.cancel": { en: "Cancel", de: "Abbrechen" },
  "common.copy": { en: "Copy", de: "Kopieren" },
  "common.search": { en: "Search", de: "Suchen" },
  "common.copied": { en: "Copied", de: "Kopiert" },
  "common.not_copied": { en: "Not copied", de: "Nicht kopiert" },
  "common.close": { en: "Close", de: "Schließen" },
  "common.show_more": { en: "Show more", de: "Mehr anzeigen" },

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
  "badge.newcomers": { en: "{count} to let in", de: "{count} zu bestätigen" },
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
  "totals.speed": { en: "Speed", de: "Tempo" },
  "totals.speed_unknown": { en: "not known yet", de: "noch unbekannt" },
  "totals.tokens_per_s": { en: "Tokens per second", de: "Tokens pro Sekunde" },
  "totals.examples_per_s": { en: "Examples per second", de: "Beispiele pro Sekunde" },
  "totals.threads": { en: "Threads", de: "Threads" },
  "totals.memory": { en: "Memory", de: "Arbeitsspeicher" },
  "totals.computed": { en: "Computed", de: "Berechnet" },

  "sign_in.title": { en: "Sign in", de: "Anmelden" },
  "sign_in.ask": {
    en: "Open your personal link, or paste it here. If you have none that works, ask {organizers} for a new one.",
    de:
      "Öffne deinen persönlichen Link oder füge ihn hier ein. Wenn du keinen gültigen hast, bitte {organizers} um " +
      "einen neuen.",
  },
  "sign_in.organizer": { en: "an organizer", de: "das Orga-Team" },
  "sign_in.operator": { en: "whoever runs the server", de: "die Verantwortlichen für den Server" },
  "sign_in.refused": {
    en: "This link or key is not valid, or not any more.",
    de: "Dieser Link oder Schlüssel gilt nicht oder nicht mehr.",
  },
  "sign_in.not_used": { en: "The link or key was not used", de: "Der Link oder Schlüssel wurde nicht verwendet" },
  "sign_in.unchanged": {
    en: "Nothing has changed in this browser. It keeps the sign-in that it had.",
    de: "In diesem Browser hat sich nichts geändert. Er behält seine bisherige Anmeldung.",
  },
  "sign_in.paste_link": {
    en: "You find your link under Devices, in the browser where you are signed in.",
    de: "Du findest deinen Link unter „Geräte“ in dem Browser, in dem du angemeldet bist.",
  },
  "sign_in.key": { en: "Link or key", de: "Link oder Schlüssel" },
  "sign_in.submit": { en: "Continue", de: "Weiter" },
  "sign_out.submit": { en: "Sign out", de: "Abmelden" },
  "sign_out.title": { en: "Sign out?", de: "Abmelden?" },
  "sign_out.help": {
    en: "Signing out deletes your key, your conversations and your drafts from this browser.",
    de: "Das Abmelden löscht deinen Schlüssel, deine Chats und deine Entwürfe aus diesem Browser.",
  },
  "sign_out.return": {
    en: "To come back, you need your personal link, which you find under Devices.",
    de: "Zum Zurückkommen brauchst du deinen persönlichen Link. Du findest ihn unter „Geräte“.",
  },
  "sign_out.export": {
    en: { one: "Export my conversation first", other: "Export my {count} conversations first" },
    de: { one: "Vorher meinen Chat exportieren", other: "Vorher meine {count} Chats exportieren" },
  },
  "sign_out.others": {
    en: {
      one: "A conversation that somebody else has left in this browser is deleted too.",
      other: "{count} conversations that others have left in this browser are deleted too.",
    },
    de: {
      one: "Auch ein Chat, den jemand anderes in diesem Browser hinterlassen hat, wird gelöscht.",
      other: "Auch {count} Chats, die andere in diesem Browser hinterlassen haben, werden gelöscht.",
    },
  },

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
  "view.devices": { en: "Devices", de: "Geräte" },
  "view.help": { en: "Help", de: "Hilfe" },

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

  "join.title": { en: "Welcome", de: "Willkommen" },
  "join.help": {
    en:
      "Choose the name by which the community knows you. An organizer then lets you in. You need no password: this " +
      "browser remembers you.",
    de:
      "Wähle den Namen, unter dem dich die Community kennt. Das Orga-Team lässt dich dann herein. Du brauchst kein " +
      "Passwort: Dieser Browser erkennt dich wieder.",
  },
  "join.name": { en: "Your name", de: "Dein Name" },
  "join.submit": { en: "Join", de: "Beitreten" },
  "join.already": {
    en: "Already a member on another device or in another browser? Choose “Devices” in the menu there.",
    de: "Schon auf einem anderen Gerät oder in einem anderen Browser dabei? Wähle dort im Menü „Geräte“.",
  },
  "join.sign_in": { en: "I have a personal link", de: "Ich habe einen persönlichen Link" },
  "join.waiting": { en: "Waiting for confirmation", de: "Bestätigung steht noch aus" },
  "join.unconfirmed": {
    en: "The organizers see that you are here. Tell one of them that you have joined as <b>{name}</b>.",
    de: "Das Orga-Team sieht, dass du da bist. Sag dort Bescheid, dass du als <b>{name}</b> beigetreten bist.",
  },
  "join.goes_on": {
    en: "This page goes on by itself once you are confirmed. You can also close it, and open the same link later.",
    de:
      "Sobald du bestätigt bist, geht es hier von selbst weiter. Du kannst die Seite auch schließen und denselben " +
      "Link später wieder öffnen.",
  },

  "devices.title": { en: "Your link", de: "Dein Link" },
  "devices.help": {
    en:
      "Save your link, for example in your notes or password manager. To use another device, scan the code with it," +
      " or open the link there. If the app on your home screen asks for the link, paste it. Each device keeps its " +
      "own conversations.",
    de:
      "Speichere deinen Link, etwa in deinen Notizen oder im Passwortmanager. Für ein weiteres Gerät scannst du " +
      "damit den Code oder öffnest dort den Link. Wenn die App auf deinem Startbildschirm nach dem Link fragt, füge" +
      " ihn ein. Jedes Gerät hat seine eigenen Chats.",
  },
  "devices.warning": {
    en: "Keep both to yourself: whoever has the code or the link can act in your name.",
    de: "Behalte beides für dich: Wer den Code oder den Link hat, kann in deinem Namen handeln.",
  },
  "devices.show": { en: "Show my code and link", de: "Meinen Code und Link anzeigen" },
  "devices.save": { en: "Save in another app", de: "In einer anderen App speichern" },
  "devices.offer": {
    en: "Save your personal link now. It brings you back if this browser forgets you.",
    de: "Speichere jetzt deinen persönlichen Link. Er bringt dich zurück, falls dieser Browser dich vergisst.",
  },
  "devices.offer_accept": { en: "Save my link", de: "Meinen Link speichern" },
  "devices.offer_decline": { en: "Not now", de: "Jetzt nicht" },
  "devices.link": { en: "Your personal link", de: "Dein persönlicher Link" },
  "devices.qr_code": { en: "QR code of your personal link", de: "QR-Code deines persönlichen Links" },

  "help.ask": { en: "Ask a question", de: "Eine Frage stellen" },
  "help.question": { en: "When do we meet?", de: "Wann treffen wir uns?" },
  "help.answer": { en: "We meet on Tuesdays.", de: "Wir treffen uns dienstags." },
  "help.ask_text": {
    en:
      "Ask in your own words. The answer quotes your community's documents: check its date, and tap its heading to " +
      "read on. <b>Explain</b> adds the model's own words, which can be wrong.",
    de:
      "Frag in deinen eigenen Worten. Die Antwort zitiert die Dokumente deiner Community: Achte auf das Datum, und " +
      "tippe zum Weiterlesen auf die Überschrift. <b>Erklären</b> ergänzt Worte des Modells, die falsch sein können.",
  },
  "help.around": { en: "Find your way", de: "Sich zurechtfinden" },
  "help.menu": { en: "Menu", de: "Menü" },
  "help.around_text": {
    en:
      "These buttons are at the top. In the menu, <b>Documents</b> has what the model can look up, and takes new " +
      "files. <b>Examples</b> has what you have submitted.",
    de:
      "Diese Knöpfe findest du oben. Im Menü steht unter <b>Dokumente</b>, was das Modell nachschlagen kann; dort " +
      "lädst du auch neue hoch. Unter <b>Beispiele</b> steht, was du eingereicht hast.",
  },
  "help.correct": { en: "Correct an answer", de: "Eine Antwort verbessern" },
  "help.correct_text": {
    en:
      "Rate an answer, or write a better one. Once it is approved, whoever asks the same can get your answer, and " +
      "the next version of the model learns from it. Only what you submit is used for that.",
    de:
      "Bewerte eine Antwort oder schreib eine bessere. Sobald sie angenommen ist, kann sie bei derselben Frage " +
      "erscheinen, und die nächste Version des Modells lernt daraus. Dafür wird nur verwendet, was du einreichst.",
  },
  "help.decide": { en: "Review and vote", de: "Prüfen und abstimmen" },
  "help.decide_text": {
    en:
      "You <b>review</b> what others have submitted. In a <b>vote</b>, you pick the better of two answers, and so " +
      "decide on a new version. The menu shows when something waits.",
    de:
      "Du <b>prüfst</b>, was andere einreichen. Bei einer <b>Abstimmung</b> wählst du die bessere von zwei " +
      "Antworten und entscheidest so über eine neue Version. Das Menü zeigt, wenn etwas wartet.",
  },
  "help.link": { en: "Keep your link", de: "Deinen Link aufbewahren" },
  "help.link_text": {
    en:
      "Your personal link replaces a password, also on another device. Save it, and give it to nobody. If you lose " +
      "it or your phone, ask {organizers} for a new one.",
    de:
      "Dein persönlicher Link ersetzt ein Passwort, auch auf einem anderen Gerät. Speichere ihn und gib ihn " +
      "niemandem. Wenn du ihn oder dein Handy verlierst, bitte {organizers} um einen neuen.",
  },
  "help.phone": { en: "On your phone", de: "Auf dem Handy" },
  "help.phone_text": {
    en: "Your browser's menu can add this page to the home screen. An iPhone needs iOS 15.4 or later.",
    de:
      "Über das Menü deines Browsers kannst du diese Seite zum Home-Bildschirm hinzufügen. Ein iPhone braucht " +
      "mindestens iOS 15.4.",
  },
  "help.privacy": { en: "Who can read what", de: "Wer was lesen kann" },
  "help.privacy_text": {
    en:
      "Your conversations are kept in this browser. If a machine is caught answering wrongly, that conversation is " +
      "also kept as evidence.",
    de:
      "Deine Chats werden in diesem Browser gespeichert. Wird ein Rechner bei einer falsch berechneten Antwort " +
      "ertappt, wird dieser Chat außerdem als Beweis aufbewahrt.",
  },
};
