// The passage that a link names, in its document.

import { Failure } from "../failures.js";
import { linkTarget, useAsked } from "../live.js";
import { Card, Empty } from "../parts.js";
import { Source, usePassages } from "../sources.js";
import { DocumentText } from "../submissions.js";
import { t } from "../texts.js";
import { html, useEffect } from "../vendor/htm-preact.js";

const Loading = ({ error }) =>
  error ? html`<${Failure} error=${error} />` : html`<${Empty}>${t("common.loading")}<//>`;

// A passage that an earlier reader has made of the file is not among the document's, so it is shown above them.
function InDocument({ source }) {
  const { data, error } = useAsked(`api/v1/documents/text?id=${source.document}`);
  if (!data) return html`<${Loading} error=${error} />`;
  // A source has no heading if that addresses the assistant.
  const linked = data.passages.find(
    ({ heading, text }) => text === source.text && [heading, ""].includes(source.heading),
  );
  const former = html`
    <p class="muted note">${t("documents.former_passage")}</p>
    <ol class="sources former"><${Source} source=${source} open /></ol>`;
  return html`${!linked && former}<${DocumentText} document=${data} linked=${linked} />`;
}

export function LinkedPassage({ id }) {
  const { sources, error } = usePassages({ passages: [id] });
  useEffect(() => linkTarget.forget(), []);
  function content() {
    if (!sources) return html`<${Loading} error=${error} />`;
    return sources[0] ? html`<${InDocument} source=${sources[0]} />` : html`<p>${t("sources.removed")}</p>`;
  }
  return html`
    <${Card} title=${t("sources.passage")}>
      ${content()}<a class="start" href="#/documents">${t("documents.all")}</a>
    <//>`;
}
