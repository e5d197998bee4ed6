// The catalog's texts for the organizers' page, its section for people, and the members' list of changes.

export default {
  "view.organize": { en: "Organize", de: "Verwalten" },
  "view.changes": { en: "Logbook", de: "Logbuch" },
  "organize.attention": { en: "Needs attention", de: "Zu erledigen" },
  "organize.all_well": { en: "Nothing needs your attention.", de: "Gerade ist nichts zu tun." },
  "organize.back": { en: "‹ Overview", de: "‹ Übersicht" },
  "organize.waits": { en: "Organizing has to wait.", de: "Die Verwaltung muss warten." },

  "people.title": { en: "People", de: "Mitglieder" },
  "people.help": {
    en: "Confirm newcomers, replace a lost link, make a join link.",
    de: "Neue bestätigen, einen verlorenen Link ersetzen, einen Beitrittslink erstellen.",
  },
  "people.waiting": {
    en: { one: "{count} newcomer waits for confirmation.", other: "{count} newcomers wait for confirmation." },
    de: {
      one: "{count} neues Mitglied wartet auf die Bestätigung.",
      other: "{count} neue Mitglieder warten auf die Bestätigung.",
    },
  },
  "people.newcomers": { en: "Newcomers", de: "Neue Mitglieder" },
  "people.newcomers_help": {
    en:
      "Anybody with a join link can type any name. Ask the person before you confirm: members read all documents, " +
      "review and vote.",
    de:
      "Wer einen Beitrittslink hat, kann jeden Namen eingeben. Frag die Person, bevor du sie bestätigst: Mitglieder " +
      "lesen alle Dokumente, prüfen und stimmen ab.",
  },
  "people.joined": { en: "{time}, by link {link}", de: "{time}, über Link {link}" },
  "people.confirm": { en: "Confirm", de: "Bestätigen" },
  "people.confirm_several": { en: "Confirm several", de: "Mehrere bestätigen" },
  "people.confirm_chosen": { en: "Confirm {count}", de: "{count} bestätigen" },
  "people.confirmed": { en: "Confirmed: {names}.", de: "Bestätigt: {names}." },
  "people.unconfirmed": { en: "Not confirmed any more: {names}.", de: "Nicht mehr bestätigt: {names}." },
  "people.overtaken": {
    en: "Not changed, because another decision came first: {names}.",
    de: "Nicht geändert, weil eine andere Entscheidung zuvorkam: {names}.",
  },
  "people.undo": { en: "Undo", de: "Rückgängig" },
  "people.unconfirm": { en: "Unconfirm", de: "Zurückstufen" },
  "people.unconfirm_title": { en: "Take back the confirmation of {name}?", de: "Bestätigung von {name} zurücknehmen?" },
  "people.unconfirm_help": {
    en: "The person waits like a newcomer again. Neither the person nor the person's computers can read anything more.",
    de: "Die Person wartet dann wieder auf die Bestätigung. Weder sie noch ihre Rechner können noch etwas lesen.",
  },
  "people.untick": {
    en: "Untick everybody whom you do not know.",
    de: "Nimm den Haken bei allen heraus, die du nicht kennst.",
  },
  "people.locked_out": { en: "Needs a new link", de: "Braucht einen neuen Link" },
  "people.need_links": {
    en: { one: "{count} member needs a new link.", other: "{count} members need a new link." },
    de: { one: "{count} Mitglied braucht einen neuen Link.", other: "{count} Mitglieder brauchen einen neuen Link." },
  },
  "people.members": {
    en: { one: "{count} confirmed member", other: "{count} confirmed members" },
    de: { one: "{count} bestätigtes Mitglied", other: "{count} bestätigte Mitglieder" },
  },
  "people.find": { en: "Find a name", de: "Namen suchen" },
  "people.nobody": { en: "Nobody has this name.", de: "Niemand heißt so." },
  "people.organizer": { en: "Organizer", de: "Orga-Team" },
  "people.organizers_help": {
    en:
      "Only whoever runs the server can appoint, renew or remove an organizer. All members see what you change " +
      "here.",
    de:
      "Nur wer den Server betreibt, ändert das Orga-Team und seine Links. Alle Mitglieder sehen, was du hier " +
      "änderst.",
  },
  "people.renew": { en: "New link", de: "Neuer Link" },
  "people.renew_title": { en: "A new link for {name}?", de: "Neuer Link für {name}?" },
  "people.renew_help": {
    en: "The old link stops working on every device. What {name} has submitted stays.",
    de: "Der alte Link gilt dann auf keinem Gerät mehr. Was {name} eingereicht hat, bleibt.",
  },
  "people.renew_voting": {
    en: "A vote is open. The new link cannot take part in it, because you see that link.",
    de: "Eine Abstimmung läuft. Mit dem neuen Link kann man nicht daran teilnehmen, weil du ihn siehst.",
  },
  "people.renewed_title": { en: "The new link for {name}", de: "Der neue Link für {name}" },
  "people.renewed_help": {
    en: "Give it to {name} alone: whoever has it can act as this person. It is shown only once.",
    de: "Gib ihn nur {name}: Wer ihn hat, kann als diese Person handeln. Er wird nur einmal angezeigt.",
  },
  "people.remove": { en: "Remove", de: "Entfernen" },
  "people.remove_title": { en: "Remove {name}?", de: "{name} entfernen?" },
  "people.remove_help": {
    en:
      "The link stops working, and the person's computers can read nothing more. What waits for review leaves the " +
      "queue. The name, approved answers and documents stay until the person is erased.",
    de:
      "Der Link gilt dann nicht mehr, und die Rechner der Person können nichts mehr lesen. Ungeprüfte Beiträge " +
      "verlassen die Warteschlange. Name, angenommene Antworten und Dokumente bleiben, bis die Daten der Person " +
      "gelöscht werden.",
  },

  "links.title": { en: "Join links", de: "Beitrittslinks" },
  "links.none": { en: "There is no join link yet.", de: "Es gibt noch keinen Beitrittslink." },
  "links.new": { en: "New join link", de: "Neuer Beitrittslink" },
  "links.create": { en: "Make link", de: "Link erstellen" },
  "links.warning": {
    en: "Whoever gets the link can ask to join, and reads nothing until an organizer confirms that.",
    de: "Wer den Link bekommt, kann beitreten, liest aber nichts, bis das Orga-Team das bestätigt.",
  },
  "links.uses": { en: "People who can join (1 to {most})", de: "So viele können beitreten (1 bis {most})" },
  "links.days": { en: "Days for which it is valid (1 to {most})", de: "So viele Tage gilt er (1 bis {most})" },
  "links.created_help": {
    en: "Copy it now: it is shown only once. Confirm each newcomer here afterwards.",
    de: "Kopiere ihn jetzt: Er wird nur einmal angezeigt. Neue Mitglieder bestätigst du danach hier.",
  },
  "links.link": { en: "Link", de: "Link" },
  "links.qr_code": { en: "QR code of the link", de: "QR-Code des Links" },
  "links.spare": {
    en: "Spare link {number}, for when this server is off",
    de: "Ersatzlink {number}, falls dieser Server aus ist",
  },
  "links.joined": { en: "{joined} of {uses} have joined", de: "{joined} von {uses} sind beigetreten" },
  "links.valid": { en: "valid until {time}", de: "gültig bis {time}" },
  "links.expired": { en: "expired", de: "abgelaufen" },
  "links.used_up": { en: "used up", de: "aufgebraucht" },
  "links.revoked": { en: "revoked", de: "widerrufen" },
  "links.revoke": { en: "Revoke", de: "Widerrufen" },
  "links.remove_people": { en: "Remove its people", de: "Beigetretene entfernen" },
  "links.revoke_title": { en: "Revoke this link?", de: "Diesen Link widerrufen?" },
  "links.revoke_help": {
    en: "Nobody else can join by it. What about those who have joined?",
    de: "Danach kann niemand mehr darüber beitreten. Was soll mit den Beigetretenen geschehen?",
  },
  "links.remove_nobody": { en: "They all stay.", de: "Alle bleiben." },
  "links.remove_unconfirmed": {
    en: "Remove the unconfirmed ones ({count}).",
    de: "Die unbestätigten entfernen ({count}).",
  },
  "links.remove_all": {
    en: "Remove all, also confirmed ones ({count}).",
    de: "Alle entfernen, auch bestätigte ({count}).",
  },
  "links.removal_help": {
    en: "Their submissions are deleted, unless they are approved.",
    de: "Ihre Beiträge werden gelöscht, außer den angenommenen.",
  },

  "changes.organizers": { en: "The organizers are {names}.", de: "Zum Orga-Team gehören: {names}." },
  "changes.no_organizers": { en: "This community has no organizers.", de: "Diese Community hat kein Orga-Team." },
  "changes.help": {
    en: "They confirm newcomers, replace lost links, remove people and switch the model. All of that is listed here.",
    de:
      "Das Orga-Team bestätigt Neue, ersetzt verlorene Links, entfernt Mitglieder und wechselt das Modell. All das " +
      "steht hier.",
  },
  "changes.none": { en: "Nothing has changed yet.", de: "Bisher hat sich nichts geändert." },
  "changes.producer": { en: "Whoever runs the server", de: "Die Serververwaltung" },
  "changes.erased": { en: "(erased)", de: "(gelöscht)" },
  "changes.add": { en: "{by} added {name}.", de: "{by} hat {name} aufgenommen." },
  "changes.confirm": { en: "{by} confirmed {name}.", de: "{by} hat {name} bestätigt." },
  "changes.unconfirm": {
    en: "{by} took back the confirmation of {name}.",
    de: "{by} hat die Bestätigung von {name} zurückgenommen.",
  },
  "changes.renew": { en: "{by} made a new link for {name}.", de: "{by} hat einen neuen Link für {name} erstellt." },
  "changes.remove": { en: "{by} removed {name}.", de: "{by} hat {name} entfernt." },
  "changes.appoint": { en: "{by} made {name} an organizer.", de: "{by} hat {name} ins Orga-Team aufgenommen." },
  "changes.promote": { en: "{by} switched to the model {name}.", de: "{by} hat zum Modell {name} gewechselt." },
  "changes.rollback": { en: "{by} took back the model {name}.", de: "{by} hat das Modell {name} zurückgenommen." },
  "changes.erase": { en: "{by} erased a person.", de: "{by} hat eine Person gelöscht." },
  "changes.dismiss": {
    en: "{by} made {name} an ordinary member again.",
    de: "{by} hat {name} aus dem Orga-Team genommen.",
  },

  "failure.overtaken_person_removed": {
    en: "This person has been removed meanwhile. Nothing was changed.",
    de: "Diese Person wurde inzwischen entfernt. Es wurde nichts geändert.",
  },
  "failure.overtaken_person_changed": {
    en: "Another decision about this person came first, so nothing was changed. The Logbook shows it.",
    de: "Eine andere Entscheidung über diese Person kam zuvor, deshalb wurde nichts geändert. Sie steht im Logbuch.",
  },
  "failure.overtaken_link_used": {
    en: "The people of this link have changed meanwhile, so nothing was changed. Look at them again.",
    de: "Die Beigetretenen haben sich inzwischen geändert, deshalb wurde nichts geändert. Sieh sie dir noch einmal an.",
  },
  "failure.overtaken_machine_decided": {
    en: "Another decision about this computer came first, so nothing was changed.",
    de: "Eine andere Entscheidung über diesen Rechner kam zuvor, deshalb wurde nichts geändert.",
  },
  "failure.overtaken_lending_ended": {
    en: "This command has ended meanwhile. Get a new one.",
    de: "Dieser Befehl gilt inzwischen nicht mehr. Hol dir einen neuen.",
  },
  "failure.overtaken_needed_again": {
    en: "This is needed again, or has changed, so nothing was deleted.",
    de: "Das wird wieder gebraucht oder hat sich geändert, deshalb wurde nichts gelöscht.",
  },
  "failure.overtaken_limit_changed": {
    en: "This limit was changed elsewhere while you edited it, so nothing was saved. Apply again to replace it.",
    de: "Diese Grenze wurde inzwischen anderswo geändert, deshalb wurde nichts gespeichert. Wende sie noch einmal an.",
  },
  "failure.not_an_organizer": {
    en: "This is for organizers. Ask one of them.",
    de: "Das kann nur das Orga-Team. Frag dort nach.",
  },
  "failure.is_an_organizer": {
    en: "This person is an organizer. Ask whoever runs the server.",
    de: "Diese Person gehört zum Orga-Team. Frag, wer den Server betreibt.",
  },
  "failure.key_renewed": {
    en: "An organizer has renewed your link during this vote, so it cannot take part. You can vote in the next one.",
    de:
      "Das Orga-Team hat deinen Link während dieser Abstimmung erneuert, deshalb kannst du nicht teilnehmen. Bei " +
      "der nächsten bist du wieder dabei.",
  },
};
