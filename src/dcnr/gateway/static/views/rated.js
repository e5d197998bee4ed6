// What has become of the ratings and corrections in a conversation, as the server says now.

import { ask, usePolling } from "../live.js";
import { statusOf } from "../submissions.js";
import { t } from "../texts.js";
import { useState } from "../vendor/htm-preact.js";

const FOLLOWED_MOST = 50; // As many ids as the gateway takes.
const SENTENCES = { pending: t("share.submitted_for_review", { count: 1 }), waiting: t("share.waits") };

// Version 0.6.0 has only kept the id of a bad rating.
export const submissionOf = ({ submission, corrects }) => submission ?? corrects;

// Returns the state of the newest submissions of `messages` by their ids, as far as it is known.
export function useSubmissions(me, messages) {
  const ids = messages.map(submissionOf).filter(Boolean).slice(-FOLLOWED_MOST).join();
  const [known, setKnown] = useState({});
  usePolling(async () => {
    if (!ids || me.remembered) return;
    const asked = performance.now();
    const { submissions } = await ask(`api/v1/submissions/status?ids=${encodeURIComponent(ids)}`)
      .then((response) => response.json())
      .catch(() => ({}));
    // A late reply changes nothing newer.
    if (submissions) setKnown((old) => (old.asked > asked ? old : { asked, submissions }));
  }, [ids, me.remembered]);
  return known.submissions ?? {};
}

// The line below a rated `message`. `submission`: its state, if that is known.
export function ratingText(message, submission) {
  const sentence = submission && !submission.detail && SENTENCES[submission.status];
  const status = submission && (sentence || t("answer.submission", { status: statusOf(submission)[1] }));
  return [message.rating === "better" && t("answer.yours"), status].filter(Boolean).join(" ");
}
