// The catalog's texts about a gateway's own certificate. Those of `warning` quote the browsers, with the line breaks of
// their sketches.

export default {
  "certificate.title": { en: "Continue with encryption", de: "Verschlüsselt weiter" },
  "certificate.why": {
    en:
      "Your community encrypts with a certificate of its own, so that others in the Wi-Fi cannot read along. Your " +
      "browser does not know it yet, and will warn you. Confirm that warning for {host}, and for no other site:",
    de:
      "Deine Gemeinschaft verschlüsselt mit einem eigenen Zertifikat, damit andere im WLAN nicht mitlesen. Dein " +
      "Browser kennt es noch nicht und wird dich warnen. Bestätige diese Warnung für {host}, aber für keine andere " +
      "Seite:",
  },
  "certificate.moves": {
    en: "You stay signed in, and your conversations move along.",
    de: "Du bleibst angemeldet, und deine Chats ziehen mit um.",
  },
  "certificate.continue": { en: "Continue", de: "Weiter" },
  "certificate.full": { en: "Some conversations are still here.", de: "Einige Chats sind noch hier." },
  "certificate.full_advice": {
    en: "The browser has no room for them at the new address. Export and delete some there, then open this page again.",
    de:
      "Der Browser hat an der neuen Adresse keinen Platz dafür. Exportiere und lösche dort einige, und öffne dann " +
      "diese Seite noch einmal.",
  },
  "certificate.accepted": { en: "The connection is encrypted", de: "Die Verbindung ist verschlüsselt" },
  "certificate.accepted_text": {
    en: "Your browser now accepts this address. If you came from another tab, you can return to it.",
    de: "Dein Browser akzeptiert diese Adresse jetzt. Wenn du aus einem anderen Tab kommst, kannst du dorthin zurück.",
  },
  "certificate.install": { en: "Optional: install the certificate", de: "Freiwillig: das Zertifikat installieren" },
  "certificate.install_why": {
    en:
      "Browsers repeat their warning after some time. With the certificate installed, they do not, and the page " +
      "also opens while the server is off, and as an app. It is only valid in the local network, and for no site on " +
      "the internet.",
    de:
      "Browser wiederholen ihre Warnung nach einiger Zeit. Mit installiertem Zertifikat tun sie das nicht, und die " +
      "Seite öffnet sich auch bei ausgeschaltetem Server und als App. Es gilt nur im lokalen Netz, für keine Seite " +
      "im Internet.",
  },
  "certificate.download": { en: "Download the certificate", de: "Zertifikat herunterladen" },
  "certificate.install_iphone": {
    en:
      "<b>iPhone:</b> download it in Safari. In Settings, tap “Profile Downloaded” and “Install”. Then turn it on " +
      "under General › About › Certificate Trust Settings.",
    de:
      "<b>iPhone:</b> Lade es in Safari. Tippe in den Einstellungen auf „Profil geladen“ und „Installieren“. " +
      "Schalte es dann unter Allgemein › Info › Zertifikatsvertrauenseinstellungen ein.",
  },
  "certificate.install_android": {
    en: "<b>Android:</b> search the settings for “CA certificate”, and choose the downloaded file.",
    de: "<b>Android:</b> Suche in den Einstellungen nach „CA-Zertifikat“, und wähle die geladene Datei.",
  },
  "certificate.spare": { en: "Prepare the standby.", de: "Bereite den Ersatzserver vor." },
  "certificate.spare_text": {
    en:
      "Open {links} once while it is on, and confirm the browser's warning. Then your chat goes on there when this " +
      "server is off.",
    de:
      "Öffne {links} einmal, während er läuft, und bestätige die Warnung des Browsers. Dann geht dein Chat dort " +
      "weiter, wenn dieser Server aus ist.",
  },
  "certificate.later": { en: "Later", de: "Später" },
  "certificate.outage": {
    en: "If the browser warns you there, confirm that. This page then works again, too.",
    de: "Wenn der Browser dich dort warnt, bestätige das. Dann funktioniert auch diese Seite wieder.",
  },
  "certificate.with_link": {
    en:
      "Browsers warn when they first open this link. Send this address along, which explains that with pictures: " +
      "{address}",
    de:
      "Browser warnen, wenn sie diesen Link zum ersten Mal öffnen. Schick diese Adresse mit, die das mit Bildern " +
      "erklärt: {address}",
  },

  "warning.safari": { en: "In Safari", de: "In Safari" },
  "warning.safari_heading": { en: "This Connection\nIs Not Private", de: "Diese Verbindung\nist nicht privat" },
  "warning.safari_first": { en: "Show Details", de: "Details einblenden" },
  "warning.safari_second": { en: "visit this website", de: "öffne diese Website" },
  "warning.safari_steps": {
    en: "Tap “Show Details”, then “visit this website” at the end of the text, and confirm.",
    de: "Tippe auf „Details einblenden“, dann am Ende des Textes auf „öffne diese Website“, und bestätige.",
  },
  "warning.chrome": { en: "In Chrome", de: "In Chrome" },
  "warning.chrome_heading": { en: "Your connection\nis not private", de: "Dies ist keine\nsichere Verbindung" },
  "warning.chrome_first": { en: "Advanced", de: "Erweitert" },
  "warning.chrome_second": { en: "Proceed to …\n(unsafe)", de: "Weiter zu …\n(unsicher)" },
  "warning.chrome_steps": {
    en: "Tap “Advanced”, then “Proceed to …” at the bottom.",
    de: "Tippe auf „Erweitert“, dann ganz unten auf „Weiter zu …“.",
  },
  "warning.firefox": { en: "In Firefox", de: "In Firefox" },
  "warning.firefox_heading": { en: "Secure Connection\nFailed", de: "Gesicherte Verbindung\nfehlgeschlagen" },
  "warning.firefox_first": { en: "Advanced…", de: "Erweitert…" },
  "warning.firefox_second": { en: "Accept the Risk\nand Continue", de: "Risiko akzeptieren\nund fortfahren" },
  "warning.firefox_steps": {
    en: "Tap “Advanced…”, then “Accept the Risk and Continue”.",
    de: "Tippe auf „Erweitert…“, dann auf „Risiko akzeptieren und fortfahren“.",
  },
};
