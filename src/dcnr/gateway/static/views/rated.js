// What has become of the ratings and corrections in a conversation, as the server says now.

import { statusOf, useStatuses } from "../submissions.js";
import { t } from "../texts.js";

const SENTENCES = { pending: t("share.submitted_for_review", { count: 1 }), waiting: t("share.waits") };

// Version 0.6.0 has only kept the id of a bad rating.
export const submissionOf = ({ submission, corrects }) => submission ?? corrects;

// Returns the state of the newest submissions of `messages` by their ids, as far as it is known.
export function useSubmissions(me, messages) {
  const rated = messages.flatMap((message) => [message, message.explanation ?? {}]);
  return useStatuses(rated.map(submissionOf).filter(Boolean), me.remembered);
}

// The line below a rated `message`. `submission`: its state, if that is known.
export function ratingText(message, submission) {
  const sentence = submission && !submission.detail && SENTENCES[submission.status];
  const status = submission && (sentence || t("answer.submission", { status: statusOf(submission)[1] }));
  return [message.rating === "better" && t("answer.yours"), status].filter(Boolean).join(" ");
}
