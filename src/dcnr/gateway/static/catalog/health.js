// The catalog's texts for the organizers' section on health, and for freeing space.

export default {
  "health.title": { en: "Health", de: "Zustand" },
  "health.help": {
    en: "Who answers, the second copy, disk space, certificates, versions.",
    de: "Wer antwortet, die zweite Kopie, Speicherplatz, Zertifikate, Versionen.",
  },
  "health.all_well": { en: "Everything is in order.", de: "Alles ist in Ordnung." },
  "health.summary": { en: "At a glance", de: "Auf einen Blick" },
  "health.serving": { en: "Answering questions", de: "Beantwortet Fragen" },
  "health.nobody": {
    en: "No machine has the model loaded at the moment.",
    de: "Gerade hat kein Rechner das Modell geladen.",
  },
  "health.copy": { en: "Second copy", de: "Zweite Kopie" },
  "health.copy_none": { en: "There is none.", de: "Es gibt keine." },
  "health.only_bucket": {
    en: "There is none besides the storage service.",
    de: "Außer beim Speicherdienst gibt es keine.",
  },
  "health.copy_current": { en: "Up to date.", de: "Auf dem neuesten Stand." },
  "health.copy_age": { en: "Last complete {age}.", de: "Zuletzt {age} vollständig." },
  "health.copy_incomplete": { en: "It is not complete.", de: "Sie ist nicht vollständig." },
  "health.copy_unknown": {
    en: "Its age is unknown: its machine is off, or still copying.",
    de: "Ihr Alter ist unbekannt: Der Rechner ist aus oder kopiert noch.",
  },
  "health.certificates": { en: "Certificates", de: "Zertifikate" },
  "health.https_until": {
    en: "Secure connection to {name}: valid until {time}.",
    de: "Sichere Verbindung zu {name}: gültig bis {time}.",
  },
  "health.trusted_until": {
    en: "The trusted machines stay trusted at least until {time}.",
    de: "Das Vertrauen in die Rechner gilt mindestens bis {time}.",
  },
  "health.machines": { en: "Machines", de: "Rechner" },
  "health.server": { en: "Server", de: "Server" },
  "health.copy_machine": { en: "Machine with the second copy", de: "Rechner mit der zweiten Kopie" },
  "health.off": { en: "Off, or without a connection", de: "Aus oder ohne Verbindung" },
  "health.paused": { en: "Paused by its owner, or by a limit", de: "Pausiert, von Hand oder durch ein Limit" },
  "health.disk": { en: "Disk: {free} of {size} free", de: "Speicherplatz: {free} von {size} frei" },
  "health.limit": { en: "Uses {used} of the {limit} that its owner allows", de: "Belegt {used} von erlaubten {limit}" },
  "health.disk_unknown": { en: "Disk: unknown", de: "Speicherplatz: unbekannt" },
  "health.bucket": { en: "Keeps its data at a storage service", de: "Die Daten liegen bei einem Speicherdienst" },
  "health.version": { en: "Version {version}", de: "Version {version}" },
  "health.version_older": { en: "Version {version}, which is an older one", de: "Version {version}, eine ältere" },
  "health.older": { en: "An older version", de: "Eine ältere Version" },

  "health.switch_on": {
    en: {
      one: "Have {names} switched on, connected and not paused.",
      other: "Have one of these switched on, connected and not paused: {names}.",
    },
    de: {
      one: "Sorge dafür, dass {names} an, verbunden und nicht pausiert ist.",
      other: "Sorge dafür, dass einer dieser Rechner an, verbunden und nicht pausiert ist: {names}.",
    },
  },
  "health.need_trusted": {
    en: "Ask whoever runs the server to add a trusted machine, or to renew the trust in one.",
    de: "Bitte die Serververwaltung, einen vertrauenswürdigen Rechner hinzuzufügen oder das Vertrauen zu erneuern.",
  },
  "health.need_memory": {
    en: "Ask the volunteers to lend more memory or another computer, or show the details to whoever runs the server.",
    de:
      "Bitte die Freiwilligen um mehr Arbeitsspeicher oder einen weiteren Rechner, oder zeig die Details der " +
      "Serververwaltung.",
  },
  "health.need_copy": {
    en: "Have the machine with the second copy switched on. If it is on, tell whoever runs the server.",
    de: "Lass den Rechner mit der zweiten Kopie einschalten. Ist er an, sag der Serververwaltung Bescheid.",
  },
  "health.tell_server": { en: "Tell whoever runs the server.", de: "Sag der Serververwaltung Bescheid." },

  "health.no_copy": {
    en: "There is no second copy: if the server is lost, everything is.",
    de: "Es gibt keine zweite Kopie: Geht der Server verloren, ist alles weg.",
  },
  "health.first_copy": {
    en: "The second copy is still being made. Keep its machine on.",
    de: "Die zweite Kopie wird noch erstellt. Ihr Rechner muss anbleiben.",
  },
  "health.uncopied": {
    en: "Changes since {time} are only on the server.",
    de: "Änderungen seit {time} liegen nur auf dem Server.",
  },
  "health.catching_up": {
    en: "The second copy is catching up with the newest changes. Keep its machine on.",
    de: "Die zweite Kopie holt gerade die neuesten Änderungen nach. Ihr Rechner muss anbleiben.",
  },
  "health.no_standby": {
    en: "No second machine stands in while the server is off. Tell whoever runs the server.",
    de: "Kein zweiter Rechner springt ein, wenn der Server aus ist. Sag der Serververwaltung Bescheid.",
  },
  "health.copy_old": {
    en: "A second copy has got nothing since {time} or earlier.",
    de: "Eine zweite Kopie hat mindestens seit {time} nichts mehr erhalten.",
  },
  "health.copy_failing": {
    en: "A second copy is incomplete. If that lasts, tell whoever runs the server.",
    de: "Eine zweite Kopie ist unvollständig. Wenn das so bleibt, sag der Serververwaltung Bescheid.",
  },
  "health.set_aside": {
    en:
      "Some decisions were missed when the server was replaced, and wait to be accepted. Tell whoever runs the " +
      "server.",
    de:
      "Beim Wechsel des Servers sind Entscheidungen liegen geblieben, die noch übernommen werden müssen. Sag der " +
      "Serververwaltung Bescheid.",
  },
  "health.standby_unreachable": {
    en: "Members cannot reach the machine that stands in while the server is off. Tell whoever runs the server.",
    de:
      "Mitglieder erreichen den Rechner nicht, der bei einem Ausfall des Servers einspringt. Sag der " +
      "Serververwaltung Bescheid.",
  },
  "health.one_server": {
    en: "The community's other server is off, so everything depends on this one. Tell whoever runs the servers.",
    de: "Der zweite Server der Community ist aus, deshalb hängt alles an diesem. Sag der Serververwaltung Bescheid.",
  },
  "health.barred": {
    en: "Results of {names} have failed a check, so they are not used for now. Tell whoever runs the server.",
    de:
      "Ergebnisse von {names} haben eine Prüfung nicht bestanden und werden vorerst nicht verwendet. Sag der " +
      "Serververwaltung Bescheid.",
  },
  "health.unreachable": {
    en: {
      one: "{names} is on, but questions do not reach it. Ask its owner to check the router and the firewall.",
      other: "{names} are on, but questions do not reach them. Ask their owners to check router and firewall.",
    },
    de: {
      one:
        "{names} ist an, aber Fragen kommen dort nicht an. Bitte die Person, der er gehört, Router und Firewall zu " +
        "prüfen.",
      other:
        "{names} sind an, aber Fragen kommen dort nicht an. Bitte die Personen, denen sie gehören, Router und " +
        "Firewall zu prüfen.",
    },
  },
  "health.none_reachable": {
    en: "Nobody gets answers: questions do not reach {names}. Ask the owner to check the router and the firewall.",
    de:
      "Niemand bekommt Antworten: Fragen kommen bei {names} nicht an. Bitte die zuständige Person, Router und " +
      "Firewall zu prüfen.",
  },
  "health.no_machine": {
    en: "Nobody gets answers: no machine that runs the model is on.",
    de: "Niemand bekommt Antworten: Kein Rechner für das Modell ist an.",
  },
  "health.no_trusted": {
    en: "Nobody gets answers, and nothing is trained: no trusted machine is on.",
    de: "Niemand bekommt Antworten, und nichts wird trainiert: Kein vertrauenswürdiger Rechner ist an.",
  },
  "health.none_serving": {
    en: "Nobody gets answers: none of the machines that are on can run the model at the moment.",
    de: "Niemand bekommt Antworten: Keiner der eingeschalteten Rechner kann das Modell gerade ausführen.",
  },
  "health.serving_limited": {
    en: "Some questions wait or fail, because no suitable machine is free.",
    de: "Manche Fragen warten oder scheitern, weil kein passender Rechner frei ist.",
  },
  "health.unaudited": {
    en: "No trusted machine checks the answers of the others.",
    de: "Kein vertrauenswürdiger Rechner prüft die Antworten der anderen.",
  },
  "health.home": {
    en: "{names} has no disk space for more work. Ask its owner to free or allow more.",
    de: "{names} hat keinen Speicherplatz für weitere Arbeit. Bitte die Person, der er gehört, mehr freizugeben.",
  },
  "health.certificate_ends": {
    en:
      "The certificate of {names} could not be renewed. From {time}, browsers will refuse this page. Tell whoever" +
      " runs the server.",
    de:
      "Das Zertifikat von {names} ließ sich nicht erneuern. Ab {time} lehnen Browser diese Seite ab. Sag der " +
      "Serververwaltung Bescheid.",
  },
  "health.certificate_ended": {
    en: "The certificate of {names} has expired, so browsers refuse that address. Tell whoever runs the server.",
    de:
      "Das Zertifikat von {names} ist abgelaufen, deshalb lehnen Browser diese Adresse ab. Sag der " +
      "Serververwaltung Bescheid.",
  },
  "health.trust_ends": {
    en: "The trust in {names} ends on {time}. Ask whoever runs the server to renew it.",
    de: "Das Vertrauen in {names} endet am {time}. Bitte die Serververwaltung, es zu verlängern.",
  },
  "health.trust_ended": {
    en: "The trust in {names} ended on {time}. Ask whoever runs the server to renew it.",
    de: "Das Vertrauen in {names} ist am {time} abgelaufen. Bitte die Serververwaltung, es zu verlängern.",
  },
  "health.charter_ends": {
    en: "The community's charter expires on {time}. Ask whoever runs the server to renew it.",
    de: "Die Satzung der Community läuft am {time} ab. Bitte die Serververwaltung, sie zu verlängern.",
  },
  "health.charter_ended": {
    en: "The community's charter expired on {time}. Ask whoever runs the server to renew it.",
    de: "Die Satzung der Community ist am {time} abgelaufen. Bitte die Serververwaltung, sie zu verlängern.",
  },
  "health.store_full": {
    en:
      "The server's disk is full, so nothing new is saved. Try “Free space”. If that is not enough, ask whoever " +
      "runs the server to make room.",
    de:
      "Der Speicher des Servers ist voll, deshalb wird nichts Neues gespeichert. Versuche „Platz freigeben“. Wenn " +
      "das nicht reicht, bitte die Serververwaltung, Platz zu schaffen.",
  },
  "health.disk_server": {
    en:
      "The server has only {free} free. When its disk is full, nothing can be saved. Try “Free space”. If that is " +
      "not enough, ask whoever runs the server to make room.",
    de:
      "Auf dem Server sind nur noch {free} frei. Ist er voll, lässt sich nichts mehr speichern. Versuche „Platz " +
      "freigeben“. Wenn das nicht reicht, bitte die Serververwaltung, Platz zu schaffen.",
  },
  "health.disk_copy": {
    en: "The machine with the second copy has only {free} free. Try “Free space”, or ask its owner.",
    de:
      "Auf dem Rechner mit der zweiten Kopie sind nur noch {free} frei. Versuche „Platz freigeben“ oder frag die " +
      "Person, der er gehört.",
  },
  "health.disk_machine": {
    en: "{names} has only {free} free. Ask its owner to free some space.",
    de: "Auf {names} sind nur noch {free} frei. Bitte die Person, der er gehört, Platz zu schaffen.",
  },
  "health.older_server": {
    en: "The server has an older version of DCNR. Ask whoever runs it to update it.",
    de: "Der Server hat eine ältere Version von DCNR. Bitte die Serververwaltung um ein Update.",
  },
  "health.older_copy": {
    en: "The machine with the second copy has an older version of DCNR. Ask its owner to update it.",
    de:
      "Der Rechner mit der zweiten Kopie hat eine ältere Version von DCNR. Bitte die Person, der er gehört, um " +
      "ein Update.",
  },
  "health.older_machines": {
    en: {
      one: "{names} has an older version of DCNR. Ask its owner to update it.",
      other: "{count} machines have an older version of DCNR: {names}. Ask their owners to update them.",
    },
    de: {
      one: "{names} hat eine ältere Version von DCNR. Bitte die Person, der er gehört, um ein Update.",
      other:
        "{count} Rechner haben eine ältere Version von DCNR: {names}. Bitte die Personen, denen sie gehören, um ein" +
        " Update.",
    },
  },
  "health.too_old_copy": {
    en: "The machine with the second copy copies nothing, because its DCNR is too old. Ask its owner to update it.",
    de:
      "Der Rechner mit der zweiten Kopie kopiert nichts, weil sein DCNR zu alt ist. Bitte die Person, der er gehört, " +
      "um ein Update.",
  },
  "health.too_old_machines": {
    en: {
      one: "{names} cannot help, because its DCNR is too old. Ask its owner to update it. It then returns by itself.",
      other:
        "{count} machines cannot help, because their DCNR is too old: {names}. Ask their owners to update them. They " +
        "then return by themselves.",
    },
    de: {
      one:
        "{names} kann nicht mithelfen, weil sein DCNR zu alt ist. Bitte die Person, der er gehört, um ein Update. " +
        "Danach kommt er von selbst zurück.",
      other:
        "{count} Rechner können nicht mithelfen, weil ihr DCNR zu alt ist: {names}. Bitte die Personen, denen sie " +
        "gehören, um ein Update. Danach kommen sie von selbst zurück.",
    },
  },

  "cleanup.title": { en: "Free space", de: "Platz freigeben" },
  "cleanup.help": {
    en:
      "Training leaves files on the server. The current model and all that it can be rolled back to always stay, " +
      "as do documents and examples.",
    de:
      "Beim Training bleiben Dateien auf dem Server zurück. Das aktuelle Modell und alle, zu denen man " +
      "zurückkehren kann, bleiben immer erhalten, ebenso Dokumente und Beispiele.",
  },
  "cleanup.look": { en: "Show what can be deleted", de: "Zeigen, was gelöscht werden kann" },
  "cleanup.nothing": { en: "Nothing is left over.", de: "Es ist nichts übrig geblieben." },
  "cleanup.warning": {
    en: "This is deleted for good, also from the second copy:",
    de: "Das wird endgültig gelöscht, auch in der zweiten Kopie:",
  },
  "cleanup.delete": { en: "Delete", de: "Löschen" },
  "cleanup.delete_size": { en: "Delete {size}", de: "{size} löschen" },
  "cleanup.session": { en: "Training “{name}”", de: "Training „{name}“" },
  "cleanup.dataset": { en: "Training data “{name}”", de: "Trainingsdaten „{name}“" },
  "cleanup.release": { en: "Candidate “{name}”", de: "Kandidat „{name}“" },
  "cleanup.uploads": { en: "Interrupted uploads", de: "Abgebrochene Uploads" },
  "cleanup.encoder": { en: "An earlier search model", de: "Ein früheres Suchmodell" },
  "cleanup.session_released": { en: "Its result was saved separately.", de: "Sein Ergebnis wurde eigens gespeichert." },
  "cleanup.empty": { en: "It ended without a result.", de: "Es endete ohne Ergebnis." },
  "cleanup.dataset_released": { en: "Its training is over.", de: "Das Training damit ist vorbei." },
  "cleanup.unreleased": {
    en: "No version of the model was made from it, and afterwards none can be.",
    de: "Daraus wurde keine Version des Modells, und danach geht das nicht mehr.",
  },
  "cleanup.lost": { en: "It lost its vote.", de: "Er hat die Abstimmung verloren." },
  "cleanup.closed": { en: "Its vote was ended early.", de: "Seine Abstimmung wurde vorzeitig beendet." },
  "cleanup.unused": { en: "Nothing uses this.", de: "Das wird nicht mehr gebraucht." },
  "cleanup.with_unreleased": {
    en:
      "Include trainings and data from which no version was made ({count}). Whoever started them may still want " +
      "them.",
    de:
      "Auch Trainings und Daten, aus denen keine Version wurde ({count}). Wer sie angelegt hat, braucht sie " +
      "vielleicht noch.",
  },
  "cleanup.waiting": {
    en: "Another {size} have to stay for some minutes. Look again later.",
    de: "Weitere {size} müssen noch einige Minuten bleiben. Schau später noch einmal.",
  },
  "cleanup.deleted": { en: "{size} deleted.", de: "{size} gelöscht." },
  "cleanup.delayed": {
    en: "The space of candidates becomes free within ten minutes.",
    de: "Der Platz von Kandidaten wird innerhalb von zehn Minuten frei.",
  },
  "cleanup.kept": {
    en: "Some of it had changed or come into use, and has stayed.",
    de: "Einiges hat sich geändert oder wird wieder gebraucht und ist geblieben.",
  },
  "failure.still_full": {
    en: "The server's disk is still full. Ask whoever runs the server to make room.",
    de: "Der Server ist immer noch voll. Bitte die Serververwaltung, Platz zu schaffen.",
  },
};
