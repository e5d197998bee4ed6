// The catalog's texts for the organizers' section about the model.

export default {
  "training.section": { en: "Model", de: "Modell" },
  "training.help": {
    en: "Train on the approved examples, and switch to the winner of a vote.",
    de: "Mit den angenommenen Beispielen trainieren und zum Sieger einer Abstimmung wechseln.",
  },
  "training.title": { en: "New version", de: "Neue Version" },
  "training.examples": { en: "Examples", de: "Beispiele" },
  "training.approved_count": { en: "{count} approved", de: "{count} angenommen" },
  "training.new": { en: "New", de: "Neu" },
  "training.new_count": { en: "{count} since the last vote", de: "{count} seit der letzten Abstimmung" },
  "training.expected": { en: "Expected time", de: "Erwartete Dauer" },
  "training.time_unknown": {
    en: "Unknown, without a suitable machine to predict it from",
    de: "Unbekannt, solange kein passender Rechner verbunden ist",
  },
  "training.under_a_minute": { en: "less than a minute", de: "weniger als eine Minute" },
  "training.about": { en: "about {time}", de: "etwa {time}" },
  "training.predicted": {
    en: "{time}; on busy machines twice as long or more",
    de: "{time}; auf ausgelasteten Rechnern doppelt so lange oder länger",
  },
  "training.few": {
    en: "With fewer than {least} examples, the model may get worse, and the vote may have no test questions.",
    de: "Mit weniger als {least} Beispielen kann das Modell schlechter werden, und Testfragen können fehlen.",
  },
  "training.promote_first": {
    en: "Switch to {name} first, so that the new version builds on it.",
    de: "Wechsle zuerst zu {name}, damit die neue Version darauf aufbaut.",
  },
  "training.links": { en: "Method", de: "Verfahren" },
  "training.links_fast": { en: "Standard", de: "Standard" },
  "training.links_home": { en: "For home connections", de: "Für Heimanschlüsse" },
  "training.links_home_pays": {
    en: "The method for home connections sends less data, and learns slightly less. It pays with these machines.",
    de: "Das Verfahren für Heimanschlüsse sendet weniger Daten und lernt etwas weniger. Hier lohnt es sich.",
  },
  "training.links_home_needless": {
    en: "The method for home connections learns slightly less, and saves little time with these machines.",
    de: "Das Verfahren für Heimanschlüsse lernt etwas weniger und spart mit diesen Rechnern kaum Zeit.",
  },
  "training.links_lower_rank": {
    en: "It trains a smaller adapter, which later versions keep.",
    de: "Es trainiert einen kleineren Adapter, den spätere Versionen behalten.",
  },
  "training.start": { en: "Train and open the vote", de: "Trainieren und abstimmen lassen" },
  "training.start_help": {
    en:
      "Members keep getting answers from the current model, perhaps more slowly. Training can make answers to " +
      "other questions worse, so ask those in the vote too.",
    de:
      "Mitglieder bekommen weiter Antworten vom aktuellen Modell, vielleicht etwas langsamer. Ein Training kann " +
      "Antworten auf andere Fragen verschlechtern. Stellt deshalb in der Abstimmung auch solche.",
  },
  "training.enough": {
    en: "{count} new examples are ready for a training.",
    de: "{count} neue Beispiele sind bereit für ein Training.",
  },
  "training.failed": { en: "The last training has failed.", de: "Das letzte Training ist fehlgeschlagen." },
  "training.dismiss": { en: "Hide this notice", de: "Hinweis ausblenden" },
  "training.canceled": { en: "The last training was canceled.", de: "Das letzte Training wurde abgebrochen." },
  "training.running": { en: "Training", de: "Training" },
  "training.preparing": { en: "Preparing the examples", de: "Die Beispiele werden vorbereitet" },
  "training.training": { en: "The model is learning", de: "Das Modell lernt" },
  "training.recovering": {
    en: "The training was interrupted, and is catching up by itself",
    de: "Das Training wurde unterbrochen und holt das von selbst auf",
  },
  "training.opening": { en: "Opening the vote", de: "Die Abstimmung wird eröffnet" },
  "training.progress": { en: "Progress", de: "Fortschritt" },
  "training.steps": { en: "{step} of {steps} steps", de: "{step} von {steps} Schritten" },
  "training.left": { en: "Time left", de: "Restzeit" },
  "training.measuring": { en: "Known after a few more steps", de: "Steht nach einigen weiteren Schritten fest" },
  "training.running_help": {
    en: "You can close this page. The vote opens by itself.",
    de: "Du kannst diese Seite schließen. Die Abstimmung beginnt von selbst.",
  },
  "training.model_changed": {
    en: "The current model has changed since this training began. The vote will be against {name}.",
    de: "Das aktuelle Modell hat sich seit Beginn des Trainings geändert. Abgestimmt wird gegen {name}.",
  },
  "training.waits_for_machine": {
    en: "The training waits for a trusted machine with enough free memory. Ask the volunteers to switch theirs on.",
    de:
      "Das Training wartet auf einen vertrauenswürdigen Rechner mit genug freiem Speicher. Bitte die " +
      "Freiwilligen, ihre Rechner einzuschalten.",
  },
  "training.waits_suspended": {
    en: "The training is paused. Ask whoever runs the server to resume it, or cancel it.",
    de: "Das Training ist angehalten. Bitte die Person, die den Server betreibt, es fortzusetzen, oder brich es ab.",
  },
  "training.waits_for_disk": {
    en: "The training waits, because the server's disk is full.",
    de: "Das Training wartet, weil die Festplatte des Servers voll ist.",
  },
  "training.waits_for_vote": {
    en: "The new version is trained. Its vote opens when the open one has ended.",
    de: "Die neue Version ist trainiert. Ihre Abstimmung beginnt, sobald die laufende beendet ist.",
  },
  "training.waits_for_server": {
    en: "The training has not begun for a long time. Cancel it, or ask whoever runs the server.",
    de: "Das Training hat seit Langem nicht begonnen. Brich es ab oder frag die Person, die den Server betreibt.",
  },
  "training.cancel": { en: "Stop the training", de: "Training stoppen" },
  "training.cancel_title": { en: "Stop the training?", de: "Training stoppen?" },
  "training.cancel_help": {
    en: "What it has learned is not used, and the examples stay.",
    de: "Das Gelernte wird nicht verwendet, die Beispiele bleiben.",
  },
  "training.vote": { en: "Vote on {candidate}", de: "Abstimmung über {candidate}" },
  "training.to_vote": { en: "See the vote", de: "Zur Abstimmung" },
  "training.close_vote": { en: "End the vote", de: "Abstimmung beenden" },
  "training.close_title": { en: "End the vote without a winner?", de: "Abstimmung ohne Sieger beenden?" },
  "training.close_help": {
    en: "This version gets no second vote. Members see that an organizer has ended it.",
    de:
      "Über diese Version wird nicht noch einmal abgestimmt. Mitglieder sehen, dass das Orga-Team die " +
      "Abstimmung beendet hat.",
  },
  "training.current": { en: "Current model", de: "Aktuelles Modell" },
  "training.winner": {
    en: "{name} has won its vote, and can become the current model.",
    de: "{name} hat die Abstimmung gewonnen und kann das aktuelle Modell werden.",
  },
  "training.rolled_back": {
    en: "{name} was the current model, and was taken back. You can switch to it again.",
    de: "{name} war das aktuelle Modell und wurde zurückgenommen. Du kannst wieder dorthin wechseln.",
  },
  "training.retracted": {
    en: "This version was trained on examples that have since been withdrawn or sent back to review.",
    de: "Diese Version hat aus Beispielen gelernt, die seither zurückgezogen wurden oder neu geprüft werden.",
  },
  "training.promote": { en: "Switch to the winner", de: "Zum Sieger wechseln" },
  "training.promote_title": { en: "Switch to {name}?", de: "Zu {name} wechseln?" },
  "training.promote_help": {
    en: "Everybody gets its answers from then on. You can go back at any time.",
    de: "Alle bekommen dann seine Antworten. Du kannst jederzeit zurückwechseln.",
  },
  "training.roll_back": { en: "Go back to the previous model", de: "Zurück zum vorigen Modell" },
  "training.roll_back_title": { en: "Go back to {name}?", de: "Zurück zu {name}?" },
  "training.roll_back_help": {
    en: "{name} stops answering. It is not deleted.",
    de: "{name} antwortet dann nicht mehr, wird aber nicht gelöscht.",
  },
  "failure.overtaken_model_switched": {
    en: "Somebody has switched the model meanwhile, so nothing was done. Check which one is current, and decide again.",
    de:
      "Inzwischen hat jemand das Modell gewechselt, deshalb ist nichts geschehen. Sieh nach, welches aktuell ist, " +
      "und entscheide neu.",
  },
  "failure.overtaken_training_started": {
    en: "Somebody has started a training meanwhile, so no second one was started.",
    de: "Inzwischen hat jemand ein Training gestartet, deshalb wurde kein zweites begonnen.",
  },
  "failure.overtaken_vote_opened": {
    en: "The training has finished meanwhile, and its vote has begun. Nothing was stopped.",
    de: "Das Training ist inzwischen fertig, und seine Abstimmung hat begonnen. Nichts wurde gestoppt.",
  },
  "failure.overtaken_training_failed": {
    en: "The training has failed meanwhile, so there was nothing to stop.",
    de: "Das Training ist inzwischen fehlgeschlagen, deshalb gab es nichts zu stoppen.",
  },
  "failure.overtaken_vote_decided": {
    en: "The ballots have decided this vote meanwhile, and its result stands.",
    de: "Die Stimmen haben diese Abstimmung inzwischen entschieden, und das Ergebnis gilt.",
  },
  "failure.training_active": {
    en: "A training is running already. Wait for it, or stop it.",
    de: "Es läuft schon ein Training. Warte darauf oder beende es.",
  },
  "failure.vote_is_open": {
    en: "A vote is still open. Wait for its result, or end it.",
    de: "Eine Abstimmung läuft noch. Warte auf ihr Ergebnis oder beende sie.",
  },
  "failure.no_voters": {
    en: "Nobody could vote. Confirm the people who wait.",
    de: "Niemand könnte abstimmen. Bestätige die Personen, die warten.",
  },
  "failure.no_model_to_train": {
    en: "The community has no language model yet. Ask whoever runs the server.",
    de: "Die Community hat noch kein Sprachmodell. Frag die Person, die den Server betreibt.",
  },
  "failure.none_approved": {
    en: "No example is approved yet. Members add them by correcting answers, and review each other's.",
    de:
      "Noch ist kein Beispiel angenommen. Mitglieder fügen Beispiele hinzu, indem sie Antworten " +
      "korrigieren, und prüfen sie gegenseitig.",
  },
  "failure.no_new_examples": {
    en: "The examples have not changed since the last vote, so a training would give the same version again.",
    de: "Die Beispiele sind seit der letzten Abstimmung unverändert. Ein Training ergäbe wieder dieselbe Version.",
  },
  "failure.no_training_machine": {
    en: "No machine is connected. Ask a volunteer to switch one on.",
    de: "Kein Rechner ist verbunden. Bitte Freiwillige, einen einzuschalten.",
  },
  "failure.no_trusted_trainer": {
    en: "A training needs a trusted machine, and none is connected. Ask whoever runs the server.",
    de:
      "Ein Training braucht einen vertrauenswürdigen Rechner, und keiner ist verbunden. Frag die Person, " +
      "die den Server betreibt.",
  },
  "failure.no_training_memory": {
    en: "No connected machine has enough memory. Ask the volunteers to switch on a larger one, or to lend more.",
    de:
      "Kein verbundener Rechner hat genug Speicher. Bitte die Freiwilligen, einen größeren einzuschalten " +
      "oder mehr freizugeben.",
  },
  "failure.unusable_examples": {
    en: "The model cannot learn from these examples. They may be too long, or their documents are gone. Add others.",
    de:
      "Aus diesen Beispielen kann das Modell nicht lernen. Vielleicht sind sie zu lang, oder ihre " +
      "Dokumente fehlen. Füge andere hinzu.",
  },
  "failure.training_failed": {
    en: "Something went wrong. Try again, and if that fails too, show the details to whoever runs the server.",
    de:
      "Etwas ist schiefgegangen. Versuch es noch einmal. Klappt es wieder nicht, zeig die Details der " +
      "Person, die den Server betreibt.",
  },
  "failure.training_stopped": {
    en: "Whoever runs the server has stopped it.",
    de: "Die Person, die den Server betreibt, hat es gestoppt.",
  },
  "failure.training_lost": {
    en: "It was deleted, or lost with the server. Start it again.",
    de: "Es wurde gelöscht oder ging mit dem Server verloren. Starte es noch einmal.",
  },
  "failure.not_a_winner": {
    en: "Only a version that has won a vote against the current model can replace it.",
    de: "Nur eine Version, die eine Abstimmung gegen das aktuelle Modell gewonnen hat, kann es ersetzen.",
  },
};
