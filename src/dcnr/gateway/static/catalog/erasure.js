// The catalog's texts for a member's own data, and for the organizers' section for erasure.

export default {
  "view.data": { en: "My data", de: "Meine Daten" },
  "own_data.help": {
    en:
      "One file has your name, your submissions and uploads, your reviews and your ballots. Your conversations " +
      "are only in this browser.",
    de:
      "Eine Datei enthält deinen Namen, deine Beiträge und Dokumente, deine Prüfungen und deine Stimmen. Deine " +
      "Gespräche liegen nur in diesem Browser.",
  },
  "own_data.download": { en: "Download my data", de: "Meine Daten herunterladen" },
  "own_data.erasure": { en: "Erasure", de: "Löschung" },
  "own_data.erasure_help": {
    en: "An organizer can erase your name and everything that you have submitted. Your link then stops working.",
    de:
      "Das Orga-Team kann deinen Namen und alles löschen, was du eingereicht hast. Dein Link funktioniert dann " +
      "nicht mehr.",
  },
  "own_data.erasure_remains": {
    en: "Models that have learned from your texts remain, and so do earlier backups and what others have written.",
    de:
      "Modelle, die aus deinen Texten gelernt haben, bleiben erhalten, ebenso frühere Sicherungen und was " +
      "andere geschrieben haben.",
  },
  "own_data.request": { en: "Ask for erasure", de: "Um Löschung bitten" },
  "own_data.take_back": { en: "Take back the request", de: "Bitte zurücknehmen" },
  "own_data.requested": {
    en: "You have asked for erasure, and the organizers see that. Until they act, you can take it back.",
    de:
      "Du hast um Löschung gebeten, und das Orga-Team sieht das. Bis es handelt, kannst du die Bitte " +
      "zurücknehmen.",
  },
  "own_data.requested_by_organizer": {
    en: "You have asked for erasure. Only whoever runs the server can erase an organizer: tell that person too.",
    de:
      "Du hast um Löschung gebeten. Jemanden aus dem Orga-Team kann nur löschen, wer den Server betreibt: Sag " +
      "auch dieser Person Bescheid.",
  },

  "erasure.title": { en: "Erasure", de: "Löschung" },
  "erasure.help": { en: "Erase a person's name and texts.", de: "Name und Texte einer Person löschen." },
  "erasure.attention_request": { en: "{name} asks for erasure.", de: "{name} bittet um Löschung." },
  "erasure.attention_unfinished": {
    en: "The erasure of {name} is unfinished.",
    de: "Die Löschung von {name} ist nicht abgeschlossen.",
  },
  "erasure.requests": { en: "Requests", de: "Bitten um Löschung" },
  "erasure.no_requests": { en: "Nobody has asked for erasure.", de: "Niemand hat um Löschung gebeten." },
  "erasure.others": { en: "Everybody else", de: "Alle anderen" },
  "erasure.others_help": {
    en: "You see what would be deleted before anything is.",
    de: "Du siehst vorher, was gelöscht würde.",
  },
  "erasure.member": { en: "Member since {time}", de: "Mitglied seit {time}" },
  "erasure.removed": { en: "Removed; had joined on {time}", de: "Entfernt; beigetreten am {time}" },
  "erasure.organizer": {
    en: "Organizer: ask whoever runs the server",
    de: "Orga-Team; löschen kann nur, wer den Server betreibt",
  },
  "erasure.unfinished": { en: "Unfinished: erase again to complete it", de: "Nicht abgeschlossen: Lösche noch einmal" },
  "erasure.erase": { en: "Erase…", de: "Löschen…" },
  "erasure.ask": { en: "Erase {name}?", de: "{name} löschen?" },
  "erasure.confirm": { en: "Erase for good", de: "Endgültig löschen" },
  "erasure.done": { en: "{name} is erased", de: "{name} ist gelöscht" },

  "erasure.waits": { en: "This must end first", de: "Das muss vorher enden" },
  "erasure.waits_training": {
    en: "The training {names}, which uses the texts. Cancel it, or wait.",
    de: "Das Training {names}, das die Texte nutzt. Brich es ab oder warte.",
  },
  "erasure.waits_sessions": {
    en: "Training that reads the texts: {names}.",
    de: "Training, das die Texte liest: {names}.",
  },
  "erasure.waits_votes": {
    en: "Vote {names}, whose new model has learned from the texts.",
    de: "Abstimmung {names}, deren neues Modell aus den Texten gelernt hat.",
  },
  "erasure.deletes": { en: "This is deleted", de: "Das wird gelöscht" },
  "erasure.deletes_name": {
    en: "The name, the link, and the reasons that the person has given in reviews.",
    de: "Der Name, der Link und die Begründungen der Person aus Prüfungen.",
  },
  "erasure.deletes_submissions": {
    en: { one: "{count} submission.", other: "{count} submissions." },
    de: { one: "{count} Beitrag.", other: "{count} Beiträge." },
  },
  "erasure.deletes_document": { en: "The approved document {name}.", de: "Das freigegebene Dokument {name}." },
  "erasure.deletes_version": {
    en: "The person's version {name}. The document itself stays.",
    de: "Die Fassung {name} dieser Person. Das Dokument selbst bleibt.",
  },
  "erasure.deletes_earlier": {
    en: "The earlier version {name} in a document's history.",
    de: "Die frühere Fassung {name} im Verlauf eines Dokuments.",
  },
  "erasure.deletes_upload": {
    en: "The file {name}, which is not approved.",
    de: "Die Datei {name}, die nicht freigegeben ist.",
  },
  "erasure.deletes_answers": {
    en: {
      one: "Among these, {count} approved answer that members get.",
      other: "Among these, {count} approved answers that members get.",
    },
    de: {
      one: "Darunter {count} angenommene Antwort, die Mitglieder erhalten.",
      other: "Darunter {count} angenommene Antworten, die Mitglieder erhalten.",
    },
  },
  "erasure.deletes_datasets": {
    en: "The training data {names}. The examples of others stay for the next training.",
    de: "Die Trainingsdaten {names}. Die Beispiele der anderen bleiben für das nächste Training.",
  },
  "erasure.returning": {
    en:
      "Without the person's upload, answers use an older version again: {names}. If that is outdated, replace it " +
      "under Documents.",
    de:
      "Ohne die Datei dieser Person nutzen Antworten wieder eine ältere Fassung: {names}. Falls sie veraltet ist, " +
      "ersetze sie unter Dokumente.",
  },
  "erasure.remains": { en: "This remains", de: "Das bleibt" },
  "erasure.remains_releases": {
    en: "Models that have learned from the texts: {names}.",
    de: "Modelle, die aus den Texten gelernt haben: {names}.",
  },
  "erasure.remains_sessions": {
    en: "Saved states of the trainings that have learned from them: {names}.",
    de: "Zwischenstände der Trainings, die daraus gelernt haben: {names}.",
  },
  "erasure.remains_submissions": {
    en: "Submissions of others that repeat a question or replace a document of the person: {names}.",
    de: "Beiträge anderer, die eine Frage der Person wiederholen oder ihr Dokument ersetzen: {names}.",
  },
  "erasure.remains_entries": {
    en: {
      one: "{count} record on the server in which an older version has written the name, a file's name or a reason.",
      other: "{count} records on the server in which an older version has written the name, a file's name or a reason.",
    },
    de: {
      one:
        "{count} Eintrag auf dem Server, in den eine ältere Version den Namen, einen Dateinamen oder eine " +
        "Begründung geschrieben hat.",
      other:
        "{count} Einträge auf dem Server, in die eine ältere Version den Namen, einen Dateinamen oder eine " +
        "Begründung geschrieben hat.",
    },
  },
  "erasure.remains_documents": {
    en: "Documents that the person has added for the community as an organizer: {names}.",
    de: "Dokumente, die die Person im Orga-Team für die Community hinzugefügt hat: {names}.",
  },
  "erasure.remains_shards": {
    en: "Leftovers of interrupted training data, which may have parts of the texts. Freeing space deletes them.",
    de:
      "Reste unvollständiger Trainingsdaten; sie können Teile der Texte enthalten. Sie verschwinden, wenn du " +
      "Platz freigibst.",
  },
  "erasure.remains_evidence": {
    en: "Evidence that a machine has computed wrongly, which may have parts of the texts: {names}.",
    de: "Nachweise, dass ein Rechner falsch gerechnet hat; sie können Teile der Texte enthalten: {names}.",
  },
  "erasure.remains_invites": {
    en: "The machines that the person lends, with their names.",
    de: "Die Rechner, die die Person bereitstellt, mit ihren Namen.",
  },
  "erasure.remains_namesakes": {
    en: {
      one: "{count} other person who has or had this name.",
      other: "{count} other people who have or had this name.",
    },
    de: {
      one: "{count} andere Person, die diesen Namen trägt oder trug.",
      other: "{count} andere Personen, die diesen Namen tragen oder trugen.",
    },
  },
  "erasure.remains_copies": {
    en: "Everything in copies that have not confirmed the erasure, until they catch up: {names}.",
    de: "Alles in Kopien, die die Löschung nicht bestätigt haben, bis sie aufholen: {names}.",
  },
  "erasure.remains_backups": {
    en: "Earlier backups, exported models and downloads, and leftovers from a change of servers.",
    de: "Frühere Sicherungen, exportierte Modelle und Downloads sowie Reste eines Serverwechsels.",
  },
  "erasure.remains_others": {
    en: "What others have written about the person, and conversations in browsers.",
    de: "Was andere über die Person geschrieben haben, und Gespräche in Browsern.",
  },
  "erasure.remains_anonymous": {
    en: "Without the name: when something was submitted, its checksum, and the person's verdicts and ballots.",
    de: "Ohne den Namen: wann etwas eingereicht wurde, seine Prüfsumme und die Urteile und Stimmen der Person.",
  },

  "failure.overtaken_erasure_begun": {
    en: "An organizer has begun the erasure already.",
    de: "Das Orga-Team hat schon mit dem Löschen begonnen.",
  },
  "failure.overtaken_plan_changed": {
    en: "The list has changed, so nothing was erased. Read it again, and confirm it.",
    de: "Die Liste hat sich geändert, deshalb wurde nichts gelöscht. Lies sie noch einmal und bestätige sie.",
  },
  "failure.overtaken_erasure_taken_back": {
    en: "The person has taken the request back, so nothing was erased.",
    de: "Die Person hat die Anfrage zurückgenommen, deshalb wurde nichts gelöscht.",
  },
  "failure.erasure_waits": {
    en: "A training or a vote must end before this person can be erased.",
    de: "Ein Training oder eine Abstimmung muss enden, bevor diese Person gelöscht werden kann.",
  },
  "failure.erasure_changed": {
    en: "More would be deleted than was shown. Read the list again, and confirm it.",
    de: "Es würde mehr gelöscht als angezeigt. Lies die Liste noch einmal und bestätige sie.",
  },
};
