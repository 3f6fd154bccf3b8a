// The user's place in a page, which survives Back and reload, and the session that a new tab takes along.

/** @type {(key: string) => any} */
export const recall = (key) => history.state?.[key];

/** @type {(key: string, value: unknown) => void} */
export const remember = (key, value) => history.replaceState({ ...history.state, [key]: value }, "");

/** Moves the token and the namespace from the URL to this tab's storage. */
export function takeSession() {
  if (!location.hash.startsWith("#token=")) return;
  const given = new URLSearchParams(location.hash.slice(1));
  for (const [key, value] of given) if (key === "token" || key === "namespace") sessionStorage.setItem(key, value);
  history.replaceState(null, "", `#${given.get("page") ?? "/overview"}`);
}

/** A new tab has no access to this tab's storage, so a link has the session while the browser opens it elsewhere. */
export function shareSessionWithNewTabs() {
  /** @param {MouseEvent} event */
  const lend = ({ type, target, ctrlKey, metaKey, shiftKey }) => {
    const link = target instanceof Element ? target.closest("a") : null;
    const href = link?.getAttribute("href");
    if (!link || !href?.startsWith("#/") || (type === "click" && !ctrlKey && !metaKey && !shiftKey)) return;
    const session = ["token", "namespace"].flatMap((key) => (key in sessionStorage ? [[key, sessionStorage[key]]] : []));
    link.setAttribute("href", `#${new URLSearchParams([...session, ["page", href.slice(1)]])}`);
    setTimeout(() => link.setAttribute("href", href));
  };
  for (const type of /** @type {const} */ (["click", "auxclick", "contextmenu"])) addEventListener(type, lend);
}

/**
 * Scrolls to where the user was as soon as the page is long enough, and then records where she goes.
 * @param {AbortSignal} signal
 */
export function keepScrollPosition(signal) {
  history.scrollRestoration = "manual";
  const [top, page] = [recall("scroll") ?? 0, location.hash];
  let isRestored = false;
  const growth = new ResizeObserver(() => {
    if (!isRestored) scrollTo(0, top);
    isRestored ||= Math.abs(scrollY - top) < 1;
  });
  growth.observe(document.body);
  signal.addEventListener("abort", () => growth.disconnect());
  for (const type of ["wheel", "keydown", "pointerdown"]) addEventListener(type, () => (isRestored = true), { signal });
  // A click can come before the scrolling has ended.
  for (const type of ["scrollend", "click"]) addEventListener(type, () => isRestored && location.hash === page && remember("scroll", scrollY), { signal });
}
