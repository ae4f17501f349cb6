// Sends a demo's actions, for the ring and the cluster page alike.
import { splitFragment, token } from "./format.js";

const PENDING_MS = 1500;
const GONE = "The demo is not responding. Check that it is still running.";

/**
 * Send an action, and call `report` with the refusal, or with "" on success. A frozen demo accepts the connection and
 * performs the action when it resumes, so the request is not given up: `report` first gets a notice of the delay.
 */
export async function sendAction(name, parameters, report) {
  const timer = setTimeout(report, PENDING_MS, "The demo is not responding. The action will take effect if it resumes.");
  const refusal = await fetch(`page/do/${name}?${new URLSearchParams(parameters)}`, { method: "POST", headers: { Authorization: `Bearer ${token}` } })
    .then((response) => (response.ok ? "" : response.text()))
    .catch(() => GONE);
  clearTimeout(timer);
  report(refusal.trim());
  return refusal;
}

// A restarted demo prints a URL that differs only in its fragment, for which a browser does not load the page again.
addEventListener("hashchange", () => {
  const [given = token] = splitFragment(location.hash);
  if (given !== token) location.reload();
});
