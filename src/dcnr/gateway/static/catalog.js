// Every text that a member can see, in each language. `{name}` is a placeholder. A text with plural forms chooses one
// by the value `count`. `failure.REASON` explains an error with that reason, and says what to do or whom to ask.

import certificate from "./catalog/certificate.js";
import chat from "./catalog/chat.js";
import erasure from "./catalog/erasure.js";
import failures from "./catalog/failures.js";
import health from "./catalog/health.js";
import history from "./catalog/history.js";
import lending from "./catalog/lending.js";
import organize from "./catalog/organize.js";
import page from "./catalog/page.js";
import submissions from "./catalog/submissions.js";
import training from "./catalog/training.js";
import versions from "./catalog/versions.js";
import votes from "./catalog/votes.js";

export const LANGUAGES = ["en", "de"];

export const CATALOG = {
  ...certificate,
  ...chat,
  ...erasure,
  ...failures,
  ...health,
  ...history,
  ...lending,
  ...organize,
  ...page,
  ...submissions,
  ...training,
  ...versions,
  ...votes,
};
