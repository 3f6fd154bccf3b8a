// Construction of elements. Strings only ever become text nodes.

/**
 * @template {Element} T
 * @param {T} element
 * @param {Record<string, string | number>} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @type {<K extends keyof HTMLElementTagNameMap>(tag: K, attributes?: Record<string, string | number>, ...children: Child[]) => HTMLElementTagNameMap[K]} */
export const h = (tag, attributes = {}, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Child[]) => Element} */
export const svg = (tag, attributes, ...children) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/**
 * Updates the children in place, so that focus, selection and scroll positions survive. New children must have no listeners.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, children) {
  const before = [...parent.childNodes];
  const after = children.map((child) => (typeof child === "string" ? new Text(child) : child));
  const [from, to] = focusedPositions(before, after);
  const [kept, next] = [before[from], after[to]];
  if (!(kept instanceof Element && next instanceof Element)) return updateRange(parent, before, after, null);
  // A node loses focus when it is moved, so its siblings change around it.
  updateRange(parent, before.slice(0, from), after.slice(0, to), kept);
  updateRange(parent, before.slice(from + 1), after.slice(to + 1), null);
  for (const name of kept.getAttributeNames()) if (!next.hasAttribute(name)) kept.removeAttribute(name);
  for (const { name, value } of next.attributes) if (kept.getAttribute(name) !== value) kept.setAttribute(name, value);
  update(kept, [...next.childNodes]);
}

/**
 * Returns the old and the new index of the node that holds the focused link, or -1 where there is none.
 * @type {(before: Node[], after: Node[]) => [number, number]}
 */
function focusedPositions(before, after) {
  const href = document.activeElement?.getAttribute("href");
  const from = before.findIndex((node) => node.contains(document.activeElement));
  if (!href || from < 0) return [-1, -1];
  /** @param {Node | undefined} node */
  const holdsLink = (node) =>
    node instanceof Element && node.nodeName === before[from].nodeName && [node, ...node.querySelectorAll("a")].some((link) => link.getAttribute("href") === href);
  return [from, holdsLink(after[from]) ? from : after.findIndex(holdsLink)];
}

/**
 * Matches nodes by position. Additional ones are inserted before `end`.
 * @type {(parent: Element, before: ChildNode[], after: Node[], end: Node | null) => void}
 */
function updateRange(parent, before, after, end) {
  after.forEach((next, at) => {
    const old = before[at];
    if (!old) parent.insertBefore(next, end);
    else if (old.isEqualNode(next)) return;
    else if (old instanceof Element && old.cloneNode().isEqualNode(next.cloneNode())) update(old, [...next.childNodes]);
    else old.replaceWith(next);
  });
  before.slice(after.length).forEach((old) => old.remove());
}

/** @type {(tone: string, ...children: Child[]) => HTMLElement} */
export const notice = (tone, ...children) => h("p", { class: `notice ${tone}` }, ...children);

/** @type {(label: string, value: Child, detail?: Child, tone?: string) => HTMLElement} */
export const tile = (label, value, detail = "", tone = "") =>
  h("div", { class: "panel" }, h("span", { class: "muted" }, label), h("b", { class: tone }, value), h("span", { class: "muted" }, detail));

/** @type {(label: string, links: Record<string, string>, current: string) => HTMLElement} */
export const tabs = (label, links, current) =>
  h("nav", { "aria-label": label }, ...Object.entries(links).map(([name, href]) => h("a", { href, "aria-current": name === current ? "page" : "false" }, name)));

/** The state of whatever was on a dead or removed machine. */
export const MACHINE_DOWN = "Machine down";

/**
 * Colours a well-known state, or a count such as 1/3 that falls short.
 * @param {string} text
 */
export function state(text) {
  const [, ready, wanted] = /^(\d+)\/(\d+)$/.exec(text)?.map(Number) ?? [];
  if (ready < wanted) return h("span", { class: ready ? "warn" : "bad" }, text);
  const tones = {
    good: /^(alive|pass|Ready|Running|Completed?|Succeeded|Bound|Healthy|InSync|True)$/,
    warn: /^(suspect|manual|Pending|Warning|Terminating|ContainerCreating|PodInitializing|Released|Degraded|Unknown|Away|Syncing|Seeding|Undecided|Unreachable)$|^Init:\d|^Ready,/,
    bad: /^(dead|fail|Failed|False|Lost|Unavailable|Damaged|Diverged|Evicted|Machine down)$|NotReady|OOMKilled|Invalid|Err|BackOff|^(Disk|Replica|Runtime)(Stalled|Failed)$|^Network(Blocked|Lossy|Flapping)$/,
  };
  return h("span", { class: Object.entries(tones).find(([, pattern]) => pattern.test(text))?.[0] ?? "" }, text);
}

/** @param {number} unixMs */
export function age(unixMs) {
  const seconds = Math.max(0, (Date.now() - unixMs) / 1000);
  const [unit, size] = Object.entries({ d: 86400, h: 3600, m: 60 }).find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.floor(seconds / size)}${unit}`;
}

/** @param {number} bytes */
export const mebibytes = (bytes) => `${(bytes / 2 ** 20).toFixed(1)} MiB`;
