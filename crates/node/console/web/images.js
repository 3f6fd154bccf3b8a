// The images on each member, from the status of the Nodes.

import { json, repeat } from "./api.js";
import { h, mebibytes } from "./dom.js";
import { PagedList, table } from "./table.js";

/** @type {View} */
export function images(signal) {
  /** @type {PagedList<string[]>} */
  const list = new PagedList((row) => row.join(" "), (rows) => table(["Image", "Size", "Members"], rows));
  const problem = repeat(signal, 3000, async () => {
    /** @type {{items: KubeNode[]}} */
    const { items } = await json("/api/v1/nodes", signal);
    const copies = items.flatMap((node) => (node.status.images ?? []).map((image) => ({ ...image, node: node.metadata.name })));
    const byName = Map.groupBy(copies, ({ names }) => names.find((name) => !name.includes("@")) ?? names[0]);
    list.set([...byName].map(([name, all]) => [name, mebibytes(all[0].sizeBytes), all.map((copy) => copy.node).join(", ")]).sort());
  });
  return [problem, h("p", { class: "muted" }, "Each member that runs pods reports its largest images."), list.element];
}
