// Explains failures in plain words. An error has a technical `message`, and may have a `reason`, an HTTP `status` or
// the API's `type`, and `values` for the placeholders of its explanation.

import { hasText, t } from "./texts.js";
import { createContext, html, useContext } from "./vendor/htm-preact.js";

// The reason of an error that names none which the catalog has: by its status, or within a stream by its type.
const FALLBACKS = {
  400: "invalid",
  401: "unknown_key",
  403: "refused",
  404: "not_found",
  408: "slow_connection",
  413: "too_large",
  429: "busy",
  502: "unavailable",
  503: "unavailable",
  504: "unavailable",
  invalid_request_error: "invalid",
  authentication_error: "unknown_key",
  permission_error: "refused",
  rate_limit_error: "busy",
  service_unavailable_error: "unavailable",
};

// Returns an error that the page itself has found.
export const failure = (reason, message = "", values = {}) => Object.assign(new Error(message), { reason, values });

export const reasonOf = ({ reason, status, type }) =>
  hasText(`failure.${reason}`) ? reason : (FALLBACKS[status ?? type] ?? "unknown");

export const explanation = (error) => t(`failure.${reasonOf(error)}`, error.values);

// Whether the page has a key of the gateway.
export const IsOperator = createContext(false);

// A message for operators, which others only see if they ask for it.
export function Details({ message }) {
  const open = useContext(IsOperator);
  if (!message) return null;
  return html`
    <details class="technical" open=${open}>
      <summary>${t("common.details")}</summary><p lang="en">${message}</p>
    </details>`;
}

// With a `tone` (warning or bad), it is a banner for a lasting state, and belongs into a live region.
export const Failure = ({ error, tone }) =>
  error
    ? html`
      <div class="failure ${tone ? `banner ${tone}` : "error"}" role=${tone ? undefined : "alert"}>
        <p>${explanation(error)}</p>
        <${Details} message=${error.message} />
      </div>`
    : null;
