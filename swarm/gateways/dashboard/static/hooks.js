// What every component needs: the `html` tag, and hooks that follow the cluster and the server.

import htm from "htm";
import { h } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ask, open } from "./socket.js";
import { cluster, subscribe } from "./store.js";

/** Turns a template into elements. Values are always inserted as text, never as HTML. */
export const html = htm.bind(h);

// Text that changes more often than this can't be read anyway.
const RENDER_MS = 200;
const RETRY_MS = 2000;
export const POLL_MS = 3000;
// Scrolling changes a request many times a second, and only the last one is sent.
const SETTLE_MS = 150;
// Older rows of a stream are dropped, so that the page can stay open for days.
const ROWS_KEPT = 5000;

/** Render the component again after the cluster has changed, and each second during an outage. */
export function useCluster() {
  const [, setRenders] = useState(0);
  useEffect(() => {
    let timer = 0;
    let renderedAt = 0;
    const render = () => {
      timer = 0;
      renderedAt = Date.now();
      setRenders((renders) => renders + 1);
    };
    const unsubscribe = subscribe(() => (timer ||= setTimeout(render, renderedAt + RENDER_MS - Date.now())));
    const ticker = setInterval(() => cluster.problem && !timer && render(), 1000);
    render();
    return () => (unsubscribe(), clearTimeout(timer), clearInterval(ticker));
  }, []);
}

/**
 * Keep a call open, and return its error or "". The call starts again if `request` changes, or if it
 * fails for another reason than missing rights. A null request makes no call.
 * An error lasts until the next result. A call that waits during an outage has the outage as its error.
 * `onStart` must discard the results of the previous call.
 * @param {string} method
 * @param {object | null} request
 * @param {(item: any) => unknown} onItem
 * @param {() => void} onStart
 * @param {unknown} version The call also starts again if this value changes.
 */
export function useStream(method, request, onItem, onStart = () => {}, version = null) {
  const key = JSON.stringify([method, request]);
  const [failure, setFailure] = useState({ key, text: "" });
  const [answeredKey, setAnsweredKey] = useState("");
  const latest = useRef({ onItem, onStart });
  latest.current = { onItem, onStart };
  useEffect(() => {
    if (!request || !cluster.isConnected) return;
    let call, timer;
    const recordAnswer = () => {
      setAnsweredKey(key);
      setFailure((old) => (old.text ? { key, text: "" } : old));
    };
    const start = () => {
      latest.current.onStart();
      setAnsweredKey("");
      call = open(method, request, (item) => (recordAnswer(), latest.current.onItem(item)));
      call.ended.then(recordAnswer, (error) => {
        setFailure({ key, text: error.message });
        if (!error.isRefused) timer = setTimeout(start, RETRY_MS);
      });
    };
    start();
    return () => (call.cancel(), clearTimeout(timer));
  }, [key, cluster.isConnected, JSON.stringify(cluster.user), version]);
  if (failure.key === key && failure.text) return failure.text;
  return request && answeredKey !== key && cluster.problem
    ? `There is no answer yet. ${cluster.problem}`
    : "";
}

/**
 * Return the result of a call, or undefined until it arrives. The call is repeated if `version`
 * changes, and the old result is kept meanwhile.
 * @param {string} method
 * @param {object | null} request
 * @param {unknown} version
 * @returns {any}
 */
export const useAnswer = (method, request, version = null) => useAnswerOrError(method, request, version)[0];

/** Return the result of `useAnswer`, and the error of `useStream`. @returns {[any, string]} */
export function useAnswerOrError(method, request, version) {
  const key = JSON.stringify(request);
  const [answer, setAnswer] = useState({ key, result: undefined });
  const error = useStream(method, request, (result) => setAnswer({ key, result }), undefined, version);
  return [answer.key === key ? answer.result : undefined, error];
}

/**
 * Call a method regularly while the tab is visible. A null request makes no call.
 * A stream would take one of the few calls that a person may keep open.
 * @param {string} method
 * @param {object | null} request
 * @returns {{answer?: any, failure?: any, isOutdated: boolean}} `answer` is the last one that arrived,
 *   even after a failure. `isOutdated` is true if it belongs to an earlier request.
 */
export function usePolled(method, request = {}, periodMs = POLL_MS) {
  const key = JSON.stringify(request);
  const [result, setResult] = useState(/** @type {{answer?: any, failure?: any, key?: string}} */ ({}));
  useEffect(() => {
    if (!request || !cluster.isConnected) return;
    let isWanted = true;
    let isAsking = false;
    const refresh = async () => {
      if (document.hidden || isAsking || !isWanted) return;
      isAsking = true;
      try {
        const answer = await ask(method, request);
        if (isWanted) setResult({ answer, key });
      } catch (/** @type {any} */ failure) {
        if (isWanted) setResult((old) => ({ ...old, failure }));
        isWanted &&= !failure.isRefused;
      }
      isAsking = false;
    };
    const first = setTimeout(refresh, result.key ? SETTLE_MS : 0);
    const later = setInterval(refresh, periodMs);
    document.addEventListener("visibilitychange", refresh);
    return () => {
      isWanted = false;
      clearTimeout(first);
      clearInterval(later);
      document.removeEventListener("visibilitychange", refresh);
    };
  }, [method, key, cluster.isConnected]);
  return { ...result, isOutdated: result.key !== key };
}

/**
 * Return the rows of a stream, newest first, and its error. The rows are undefined until the batch
 * that ends the past ones has arrived.
 * @param {(batch: any) => any[]} toRows
 * @param {(batch: any) => boolean} endsPast
 * @returns {[any[] | undefined, string]}
 */
export function useRows(method, request, toRows, endsPast) {
  // Later rows needn't trigger a render, because the whole page is rendered once a second.
  const rows = useRef(/** @type {any[]} */ ([]));
  const [isLoaded, setLoaded] = useState(false);
  const addRows = (batch) => {
    rows.current = [...toRows(batch).reverse(), ...rows.current].slice(0, ROWS_KEPT);
    if (endsPast(batch)) setLoaded(true);
  };
  const error = useStream(method, request, addRows, () => ((rows.current = []), setLoaded(false)));
  return [isLoaded ? rows.current : undefined, error];
}

/** Go to another page of the dashboard. */
export function navigate(path) {
  if (!mayLeaveFor(new URL(path, location.href).href)) return;
  history.pushState(null, "", path);
  dispatchEvent(new PopStateEvent("popstate"));
}

// The address of the page that has edits which nobody has deployed, or "".
let editedAddress = "";

/** Ask before the user leaves the page while `isEdited`. The returned function ends that. */
export function useLeaveQuestion(/** @type {boolean} */ isEdited) {
  const forget = () => void (editedAddress = "");
  useLayoutEffect(() => ((editedAddress = isEdited ? location.href : ""), forget), [isEdited]);
  return forget;
}

function mayLeaveFor(address) {
  if (!editedAddress || address === editedAddress) return true;
  if (!confirm("Leave this page? Your edits aren't deployed, and will be lost.")) return false;
  editedAddress = "";
  return true;
}

addEventListener("beforeunload", (event) => editedAddress && event.preventDefault());
// A page can't cancel the back button, so it returns. This listener precedes that of app.js.
addEventListener("popstate", (event) => {
  if (mayLeaveFor(location.href)) return;
  event.stopImmediatePropagation();
  history.pushState(null, "", editedAddress);
});
