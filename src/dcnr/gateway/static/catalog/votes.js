// The catalog's texts for votes and releases.

export default {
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
      "current model by its style: judge only the answers. Only trusted machines get your question.",
    de:
      "Eine Antwort stammt vom aktuellen Modell und eine vom Kandidaten, in zufälliger Reihenfolge. Auch wenn du " +
      "das aktuelle Modell am Stil erkennst: Beurteile nur die Antworten. Nur vertrauenswürdige Rechner " +
      "erhalten deine Frage.",
  },
  "failure.overtaken_vote_ended": {
    en: "This vote has ended meanwhile, so your pick was not counted.",
    de: "Diese Abstimmung ist inzwischen beendet, deine Wahl wurde deshalb nicht gezählt.",
  },
  "failure.overtaken_first_pick": {
    en: "Your first pick has been counted, and cannot be changed.",
    de: "Deine erste Wahl wurde schon gezählt und lässt sich nicht ändern.",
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
  "tally.promoted": { en: "It is the current model now.", de: "Er ist jetzt das aktuelle Modell." },
  "tally.replaced": {
    en: "It became the current model, and another one has replaced it since.",
    de: "Er wurde zum aktuellen Modell und ist inzwischen von einem anderen abgelöst.",
  },
  "tally.rolled_back": { en: "Taken back", de: "Zurückgenommen" },
  "tally.rolled_back_help": {
    en: "The candidate won and became the current model. It was then taken back, and does not answer any more.",
    de: "Der Kandidat gewann und wurde zum aktuellen Modell. Dann wurde er zurückgenommen und antwortet nicht mehr.",
  },
  "tally.open": { en: "Open", de: "Läuft" },
  "tally.won": { en: "The candidate has won", de: "Der Kandidat hat gewonnen" },
  "tally.lost": { en: "The candidate has not won", de: "Der Kandidat hat nicht gewonnen" },
  "tally.closed": { en: "Closed without a winner", de: "Ohne Sieger beendet" },
  "tally.closed_by_organizer": {
    en: "An organizer has ended this vote.",
    de: "Das Orga-Team hat diese Abstimmung beendet.",
  },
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
};
