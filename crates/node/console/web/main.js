// Navigation between the views.

import { takeToken } from "./api.js";
import { applications } from "./applications.js";
import { chain } from "./chain.js";
import { compliance } from "./compliance.js";
import { h, update } from "./dom.js";
import { images } from "./images.js";
import { members } from "./members.js";
import { pod } from "./pod.js";
import { resources } from "./resources.js";

const [CORE, APPS, BATCH, GATEWAY] = ["api/v1", "apis/apps/v1", "apis/batch/v1", "apis/gateway.networking.k8s.io/v1"];

/** @type {Record<string, View>} */
const VIEWS = {
  Members: members,
  Chain: chain,
  Nodes: resources({ Nodes: CORE }),
  Applications: applications,
  Workloads: resources({ Deployments: APPS, StatefulSets: APPS, DaemonSets: APPS, Jobs: BATCH, CronJobs: BATCH }),
  Pods: (signal, path) => (path.length === 3 ? pod : resources({ Pods: CORE }))(signal, path),
  Events: resources({ Events: CORE }),
  Images: images,
  Traffic: resources({
    ...Object.fromEntries(["Gateways", "HTTPRoutes", "GRPCRoutes", "TLSRoutes", "TCPRoutes", "UDPRoutes"].map((kind) => [kind, GATEWAY])),
    Ingresses: "apis/networking.k8s.io/v1",
    Services: CORE,
  }),
  Compliance: compliance,
};

const nav = h("nav", { "aria-label": "Views" });
const main = h("main", { class: "stack" });
const heading = h("h1", { tabindex: -1 });
let current = new AbortController();

function show() {
  takeToken();
  current.abort();
  current = new AbortController();
  const path = location.hash.split("/").slice(1);
  const name = Object.keys(VIEWS).find((view) => view.toLowerCase() === path[0]) ?? "Members";
  update(nav, Object.keys(VIEWS).map((view) => h("a", { href: `#/${view.toLowerCase()}`, "aria-current": view === name ? "page" : "false" }, view)));
  heading.textContent = path.length === 3 ? `Pod ${path[1]}/${path[2]}` : name;
  document.title = `${heading.textContent} · engenho`;
  main.replaceChildren(heading, ...VIEWS[name](current.signal, path));
}

document.body.append(h("header", {}, h("strong", {}, h("img", { src: "icon.svg", alt: "", width: 22 }), "engenho"), nav), main);
addEventListener("hashchange", () => {
  show();
  heading.focus();
});
// All tabs share six connections, so a hidden one gives up its watches.
document.addEventListener("visibilitychange", () => (document.hidden ? current.abort() : show()));
show();
