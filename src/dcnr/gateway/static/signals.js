// Abort signals that every supported browser has. Safari has no static methods for them before iOS 16.

// Returns a controller that also aborts with `signal`, if there is one.
export function following(signal) {
  const controller = new AbortController();
  if (signal?.aborted) controller.abort(signal.reason);
  signal?.addEventListener("abort", () => controller.abort(signal.reason));
  return controller;
}

export function abortAfter(durationMs) {
  const controller = new AbortController();
  setTimeout(() => controller.abort(new Error(`no reply within ${durationMs} ms`)), durationMs);
  return controller.signal;
}
