// The catalog's texts for the frame of the pages, signing in and joining.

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
  "view.devices": { en: "Devices", de: "Geräte" },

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
