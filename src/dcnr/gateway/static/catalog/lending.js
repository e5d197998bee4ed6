// The catalog's texts for lending a computer, and for the organizers' list of guests' machines.

export default {
  "view.lending": { en: "Lend a computer", de: "Rechner leihen" },
  "badge.lending": { en: "your computer?", de: "dein Rechner?" },
  "lending.help": {
    en:
      "Your computer can help to train your community's model, and answer your own questions. It then reads what " +
      "you may read, so only lend one that you control.",
    de:
      "Dein Rechner kann das Modell deiner Community mittrainieren und deine eigenen Fragen beantworten. Er liest " +
      "dann, was du lesen darfst. Leih also nur einen, den du selbst kontrollierst.",
  },
  "lending.show": { en: "Show my command", de: "Meinen Befehl anzeigen" },
  "lending.another": { en: "New command", de: "Neuer Befehl" },
  "lending.system": { en: "The computer's system", de: "System des Rechners" },
  "lending.posix": { en: "Linux or macOS", de: "Linux oder macOS" },
  "lending.windows": { en: "Windows", de: "Windows" },
  "lending.installed": { en: "It has DCNR already", de: "DCNR ist dort schon installiert" },
  "lending.install_first": {
    en: "The computer needs DCNR first. Ask whoever runs the server for the installer.",
    de: "Der Rechner braucht zuerst DCNR. Bitte die Verantwortlichen für den Server um das Installationsprogramm.",
  },
  "lending.paste": {
    en: "Paste this into a terminal on that computer",
    de: "Füge das auf dem Rechner in ein Terminal ein",
  },
  "lending.paste_windows": {
    en: "Paste this into PowerShell on that computer",
    de: "Füge das auf dem Rechner in PowerShell ein",
  },
  "lending.once": {
    en: "Give it to nobody. It works for one computer, for a week, or until you get a new one.",
    de: "Gib den Befehl niemandem. Er gilt für einen Rechner, eine Woche lang oder bis du einen neuen holst.",
  },
  "lending.waits": {
    en: "Lending waits for the main server.",
    de: "Das geht erst, wenn der Hauptserver wieder da ist.",
  },
  "lending.connected": { en: "connected", de: "verbunden" },
  "lending.off": { en: "not connected", de: "nicht verbunden" },
  "lending.own": { en: "Your computers", de: "Deine Rechner" },
  "lending.proposed": { en: "Is this your computer?", de: "Ist das dein Rechner?" },
  "lending.proposed_help": {
    en:
      "Only say yes if you are sure: it can then read your questions, and the community's documents. If in doubt, " +
      "compare its id with the one that your computer shows, or use your command there instead.",
    de:
      "Sag nur Ja, wenn du sicher bist: Er kann dann deine Fragen und die Dokumente der Community lesen. Nimm im " +
      "Zweifel lieber deinen Befehl auf deinem Rechner, oder vergleiche die Kennung mit der, die er anzeigt.",
  },
  "lending.accept": { en: "Yes, it is mine", de: "Ja, meiner" },
  "lending.decline": { en: "No", de: "Nein" },
  "lending.give_up": { en: "Give up", de: "Abgeben" },
  "lending.give_up_title": { en: "Give up {name}?", de: "{name} abgeben?" },
  "lending.give_up_help": {
    en: "It no longer counts as yours, and loses the right to read that it had through you.",
    de: "Er gilt dann nicht mehr als deiner und verliert das Leserecht, das er durch dich hatte.",
  },

  "guests.title": { en: "Guests' computers", de: "Rechner von Gästen" },
  "guests.help": {
    en: "They belong to no member, so they only help with public data. If you know whose one is, propose it.",
    de:
      "Sie gehören keinem Mitglied und helfen deshalb nur bei öffentlichen Daten. Wenn du weißt, wem einer gehört, " +
      "schlag ihn vor.",
  },
  "guests.propose": { en: "Propose", de: "Vorschlagen" },
  "guests.proposed": { en: "proposed to {proposed_to}", de: "{proposed_to} vorgeschlagen" },
  "guests.whose": { en: "Whose is {name}?", de: "Wem gehört {name}?" },
  "guests.whose_help": {
    en: "That member accepts it under “Lend a computer”.",
    de: "Das Mitglied nimmt ihn unter „Rechner leihen“ an.",
  },

  "failure.guest_machine": {
    en: "This address is on a guest's computer, which may not read that. Use your community's own address.",
    de: "Diese Adresse liegt auf dem Rechner eines Gastes, der das nicht lesen darf. Nimm die deiner Community.",
  },
  "failure.not_your_machine": {
    en: "This computer is no longer yours, nor proposed to you. Reload the page.",
    de: "Dieser Rechner gehört dir nicht mehr und ist dir auch nicht vorgeschlagen. Lade die Seite neu.",
  },
  "failure.too_many_machines": {
    en: "You have as many computers as one person can have. Give one up first.",
    de: "Du hast schon so viele Rechner, wie eine Person haben kann. Gib zuerst einen ab.",
  },
};
