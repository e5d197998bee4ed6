// The catalog's texts for the history of documents, and for actions on documents that others have overtaken.

export default {
  "history.title": { en: "History", de: "Verlauf" },
  "history.help": {
    en: "Answers do not use these versions. If you restore one, it changes places with the version in use.",
    de: "Antworten nutzen diese Fassungen nicht. Stellst du eine wieder her, tauscht sie den Platz mit der aktuellen.",
  },
  "history.find": { en: "Find a version", de: "Fassung suchen" },
  "history.replaced": { en: "Another version is in use.", de: "Eine andere Fassung gilt." },
  "history.retired": { en: "No version of this document is in use.", de: "Keine Fassung dieses Dokuments gilt." },
  "history.days_left": {
    en: { one: "It is kept for {count} more day.", other: "It is kept for {count} more days." },
    de: { one: "Sie bleibt noch {count} Tag erhalten.", other: "Sie bleibt noch {count} Tage erhalten." },
  },
  "history.stays": {
    en: "This one is kept as long as a member can withdraw that.",
    de: "Diese bleibt erhalten, solange ein Mitglied jene zurückziehen kann.",
  },
  "history.restore": { en: "Restore", de: "Wiederherstellen" },
  "history.restored": { en: "{name} is in use again.", de: "{name} gilt wieder." },
  "history.undo": { en: "Undo", de: "Rückgängig" },
  "history.undone": {
    en: "The old version is in use again, and {name} is in the history.",
    de: "Die alte Fassung gilt wieder, und {name} liegt im Verlauf.",
  },
  "history.namesakes": {
    en: "Several documents have the same name, and answers use all of them. If one is outdated, keep only the other.",
    de: "Mehrere Dokumente heißen gleich, und Antworten nutzen alle. Ist eines veraltet, behalte nur das andere.",
  },
  "history.shared_names": {
    en: {
      one: "{count} name belongs to several documents, which may contradict each other.",
      other: "{count} names belong to several documents, which may contradict each other.",
    },
    de: {
      one: "{count} Name gehört zu mehreren Dokumenten, die sich widersprechen könnten.",
      other: "{count} Namen gehören zu mehreren Dokumenten, die sich widersprechen könnten.",
    },
  },
  "history.choose": { en: "Keep only this one", de: "Nur dieses behalten" },
  "history.choose_title": { en: "Keep only {name}?", de: "Nur {name} behalten?" },
  "history.choose_help": {
    en: "This goes into the history, from which you can restore it for 30 days:",
    de: "Das kommt in den Verlauf, aus dem du es 30 Tage lang wiederherstellen kannst:",
  },
  "history.chosen": {
    en: "Answers now use only one {name}. The rest is in the history.",
    de: "Antworten nutzen {name} jetzt nur noch einmal. Der Rest liegt im Verlauf.",
  },
  "history.restored_by": { en: "restored by {name}", de: "wiederhergestellt von {name}" },
  "history.retired_by": { en: "moved into the history by {name}", de: "in den Verlauf verschoben von {name}" },
  "library.others_review": {
    en: "Other members have to review that, because it is yours or you have reviewed it already.",
    de: "Das müssen andere Mitglieder prüfen, denn es stammt von dir, oder du hast es schon geprüft.",
  },
  "failure.far_date": {
    en: "This date is too far in the future. Check the year.",
    de: "Dieses Datum liegt zu weit in der Zukunft. Prüfe die Jahreszahl.",
  },
  "failure.overtaken_document_removed": {
    en: "This document has been deleted meanwhile. Nothing was changed.",
    de: "Dieses Dokument wurde inzwischen gelöscht. Es wurde nichts geändert.",
  },
  "failure.overtaken_document_replaced": {
    en: "Somebody has replaced this document meanwhile, so nothing was changed. Look at that version first.",
    de: "Jemand hat dieses Dokument inzwischen ersetzt. Es wurde nichts geändert. Sieh dir zuerst diese Fassung an.",
  },
  "failure.overtaken_document_retired": {
    en: "This document has gone into the history meanwhile. Nothing was changed.",
    de: "Dieses Dokument liegt inzwischen im Verlauf. Es wurde nichts geändert.",
  },
  "failure.overtaken_document_changed": {
    en: "This document has changed meanwhile, so nothing was changed. Look at it again.",
    de: "An diesem Dokument hat sich inzwischen etwas getan. Es wurde nichts geändert. Sieh es dir noch einmal an.",
  },
};
