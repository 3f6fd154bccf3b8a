// Navigation between the views.

import { errorText, repeat } from "./api.js";
import { applications } from "./applications.js";
import { backups } from "./backups.js";
import { chain } from "./chain.js";
import { silence, startFollowing } from "./cluster.js";
import { compliance } from "./compliance.js";
import { h, notice, update } from "./dom.js";
import { images } from "./images.js";
import { fullName, KINDS } from "./kinds.js";
import { members } from "./members.js";
import { startSampling } from "./metrics.js";
import { objectPage } from "./object.js";
import { overview } from "./overview.js";
import { keepScrollPosition, shareSessionWithNewTabs, takeSession } from "./place.js";
import { banner, problems } from "./problems.js";
import { chooseReadableNamespace, resources } from "./resources.js";
import { historyPage } from "./timeline.js";
import { usage } from "./usage.js";

/** @type {Record<string, View>} */
const VIEWS = {
  Overview: overview,
  Members: members,
  Problems: problems,
  Chain: chain,
  Nodes: resources,
  Usage: usage,
  Applications: applications,
  Workloads: resources,
  Pods: resources,
  Volumes: resources,
  Backups: backups,
  Events: resources,
  History: historyPage,
  Images: images,
  Traffic: resources,
  Compliance: compliance,
};

takeSession();
shareSessionWithNewTabs();
startFollowing();
startSampling();
const trouble = banner();
const staleness = h("div", { role: "status" });
const nav = h("nav", { "aria-label": "Views" });
const main = h("main", { class: "stack" });
const heading = h("h1", { tabindex: -1 });
const unanswered = h("div", { role: "alert" });
let current = new AbortController();

function show() {
  takeSession();
  current.abort();
  current = new AbortController();
  const path = location.hash.split("/").slice(1);
  const kind = path.length > 2 ? KINDS.find(({ plural }) => plural === path[0]) : undefined;
  const object = { namespace: kind?.isNamespaced ? path[1] : "", name: path[2] };
  const name = kind?.view ?? Object.keys(VIEWS).find((view) => view.toLowerCase() === path[0]) ?? "Overview";
  update(nav, Object.keys(VIEWS).map((view) => h("a", { href: `#/${view.toLowerCase()}`, "aria-current": view === name ? "page" : "false" }, view)));
  heading.textContent = kind ? `${kind.name} ${fullName(object)}` : name;
  trouble.hidden = name === "Problems";
  document.title = `${heading.textContent} · engenho`;
  main.replaceChildren(heading, unanswered, ...(kind ? objectPage(current.signal, kind, object, path[3]) : VIEWS[name](current.signal, path)));
  keepScrollPosition(current.signal);
}

document.body.append(h("header", {}, h("strong", {}, h("img", { src: "icon.svg", alt: "", width: 22 }), "engenho"), nav), trouble, staleness, main);
repeat(new AbortController().signal, 250, async () => {
  const error = silence();
  main.classList.toggle("unanswered", Boolean(error));
  update(unanswered, error ? [notice("bad", `No answer, so this page may be out of date. ${errorText(error)}`)] : []);
  await chooseReadableNamespace();
});
addEventListener("stalechange", (event) => {
  const isStale = /** @type {CustomEvent<boolean>} */ (event).detail;
  update(staleness, isStale ? [notice("warn", "This is the last known state, which may be out of date.")] : []);
});
for (const event of ["hashchange", "namespacechange"]) {
  addEventListener(event, () => {
    show();
    heading.focus({ preventScroll: true });
  });
}
// All tabs share six connections, so a hidden one gives up its watches.
document.addEventListener("visibilitychange", () => (document.hidden ? current.abort() : show()));
show();
