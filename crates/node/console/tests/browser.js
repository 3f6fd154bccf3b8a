// Scenarios for headless Chromium. crates/node/tests/it/attest/console.rs starts the cluster and runs
// `node browser.js SCENARIO URL INPUT`. With ENGENHO_SCREENSHOTS, each view is saved in that directory.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

import { backupProblems } from "../web/backups.js";
import { diagnose } from "../web/health.js";
import { quantity } from "../web/metrics.js";
import { failedRun } from "../web/pod.js";
import { blockHash } from "../web/verify.js";

const [scenario, url, input] = process.argv.slice(2);
const executablePath = process.env.PATH.split(delimiter).map((dir) => join(dir, "chromium")).find(existsSync);
const browser = await chromium.launch({ executablePath });
const context = await browser.newContext({ viewport: { width: 1280, height: 720 } });
const page = await context.newPage();
page.setDefaultTimeout(60_000);
const problems = [];
page.on("pageerror", (error) => problems.push(error.message));
page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && problems.push(message.text()));

const sees = (text) => page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();
const open = (name) => page.getByRole("link", { name, exact: true }).press("Enter");
const row = (pattern) => page.getByRole("row", { name: pattern }).first().waitFor();
const warns = (text) => page.getByRole("complementary", { name: "Problems" }).getByText(text).first().waitFor();

/** Checks that the view fits a phone and a desktop. */
async function fits(name) {
  for (const [width, colorScheme] of [[360, "dark"], [1280, "light"]]) {
    await page.setViewportSize({ width, height: 720 });
    await page.emulateMedia({ colorScheme });
    assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${name} is wider than ${width} px`);
    if (name === "pods") {
      const status = await page.locator("td.status").first().boundingBox();
      assert.ok(status.width > 0 && status.x + status.width <= width, `the status is out of sight at ${width} px`);
    }
    if (process.env.ENGENHO_SCREENSHOTS) await page.screenshot({ path: join(process.env.ENGENHO_SCREENSHOTS, `${name}-${width}.png`) });
  }
}

/** Changes the responses to a URL while the checks run. */
async function withEdited(pattern, edit, checks) {
  await page.route(pattern, async (route) => {
    const response = await route.fetch();
    if (!response.ok()) return route.fulfill({ response });
    const json = await response.json();
    edit(json);
    await route.fulfill({ json });
  });
  await page.reload();
  await checks();
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

async function chain(blocks) {
  for (const [block, hash] of blocks) assert.equal(blockHash(block), hash, JSON.stringify(block.event));
  await open("Chain");
  await sees("Verified in this browser");
  await fits("chain");
  for (const [forge, fault] of [
    [(bundle) => (bundle.blocks[0].reason = "other"), /Block 1 .* signature does not match/],
    [(bundle) => (bundle.blocks[0].event.to = "voter"), /Block 1 .* unexpected/],
    [(bundle) => bundle.blocks.splice(1, 1), /Block 2 .* does not link/],
    [(bundle) => bundle.seals.forEach(({ signatures }) => signatures.fill(signatures[0])), /Block \d+ .* too few/],
    [(bundle) => (bundle.seals[0].signatures[0].member = "ab".repeat(32)), /Block 1 .* not admitted/],
  ]) {
    await withEdited("**/v1/chain", forge, () => sees(fault));
  }
  await page.getByLabel("Cluster ID").fill("ab".repeat(32));
  await sees("not the genesis of this cluster ID");
  await page.getByLabel("Cluster ID").fill("");
}

async function pods(markup) {
  await open("Pods");
  const multiply = (table) => {
    const [{ cells, object }] = table.rows;
    for (let at = 1; at < 5000; at++) table.rows.push({ cells: cells.with(0, `p${at}`), object: { metadata: { ...object.metadata, name: `p${at}`, uid: at } } });
  };
  await withEdited(/v1\/pods\?fieldSelector(?!.*watch)/, multiply, async () => {
    await page.getByRole("button", { name: "Next" }).waitFor();
    await sees("1–100 of 5000");
    await page.getByRole("button", { name: "Next" }).press("Enter");
    await sees("101–200 of 5000");
    assert.equal(await page.locator("tbody tr").count(), 100);
    await fits("pods");
    await page.mouse.wheel(0, 900);
    await page.waitForFunction(() => history.state.scroll === 900);
    for (const leaveAndReturn of [() => page.reload(), () => page.goto(new URL("#/members", url).href).then(() => sees("Last snapshot")).then(() => page.goBack())]) {
      await leaveAndReturn();
      await sees("101–200 of 5000");
      await page.waitForFunction(() => scrollY === 900);
    }
  });
  await page.getByLabel("Filter").fill("waiting");
  const [tab] = await Promise.all([context.waitForEvent("page"), page.getByRole("link", { name: "waiting", exact: true }).click({ modifiers: ["Control"] })]);
  await tab.bringToFront();
  await tab.getByText("Why it is Pending").waitFor();
  assert.ok(!tab.url().includes("token"));
  await tab.close();
  await open("waiting");
  await sees("Why it is Pending");
  await row(/^n2 \w+ node/);
  await sees(markup);
  assert.equal(await page.locator("main img").count(), 0);
  await fits("pod");
}

function rules() {
  for (const [suffix, factor] of [["", 1], ["n", 1e-9], ["m", 1e-3], ["M", 1e6], ["Gi", 2 ** 30], ["e3", 1e3], ["E", 1e18], ["x", 0]]) {
    for (let value = 0; value < 1000; value += 0.25) assert.equal(quantity(`${value}${suffix}`), value * factor);
  }
  const having = (type, status, reason) => ({ conditions: [{ type, status, reason }] });
  for (const [kind, status, expected] of [
    ["Node", having("DiskPressure", "False"), []],
    ["Node", having("DiskPressure", "True", "Full"), ["DiskPressure is True: Full"]],
    ["Node", having("Ready", "Unknown"), ["Ready is Unknown"]],
    ["Pod", { phase: "Succeeded", ...having("Ready", "False") }, []],
    ["Pod", { containerStatuses: [{ name: "a", state: { waiting: { reason: "CrashLoopBackOff" } } }] }, ["Container a: CrashLoopBackOff"]],
    ["Job", having("Failed", "True", "DeadlineExceeded"), ["Failed is True: DeadlineExceeded"]],
    ["Volume", { state: "Healthy" }, []],
    ["Volume", { state: "Healthy", message: "the disk is full" }, ["Warning: the disk is full"]],
    ["Volume", { state: "Degraded", message: "n2 is away" }, ["Degraded: n2 is away"]],
    ["DaemonSet", { desiredNumberScheduled: 0 }, []],
    ["Job", having("Suspended", "False"), []],
    ["Deployment", { readyReplicas: 1, ...having("Progressing", "Unknown", "DeploymentPaused") }, []],
    ["DaemonSet", { numberReady: 1, desiredNumberScheduled: 2 }, ["1 of 2 pods ready"]],
    ["HTTPRoute", { parents: [{ parentRef: { name: "a" }, ...having("Accepted", "False") }] }, ["Accepted (parent a) is False"]],
  ]) {
    assert.deepEqual(diagnose(kind, { status }).reasons, expected);
  }
  const record = (node, fields) => ({ claim: "a/b", node, intervalSeconds: 60, sinceMs: 0, attemptMs: 0, ...fields });
  for (const [records, expected] of [
    [[record("n1", {})], ["Overdue"]],
    [[record("n1", { error: "full" })], ["Failed: full"]],
    [[record("n1", { error: "full", intervalSeconds: 0 })], ["Failed: full"]],
    [[record("n2", { attemptMs: 1, last: { timeMs: Date.now() } }), record("n1", { error: "full" })], []],
  ]) {
    assert.deepEqual(backupProblems(records).flatMap(({ reasons }) => reasons), expected);
  }
  assert.deepEqual(diagnose("Deployment", { spec: { replicas: 0 } }).reasons, []);
  const [fine, crashed] = [{ name: "fine", ready: true, state: { running: {} } }, { terminated: { exitCode: 1 } }];
  for (const [status, name, isPrevious] of [
    [{ containerStatuses: [fine] }, undefined, false],
    [{ containerStatuses: [fine, { name: "b", state: { waiting: { reason: "CrashLoopBackOff" } } }] }, "b", false],
    [{ containerStatuses: [fine, { name: "b", state: { running: {} }, lastState: crashed }] }, "b", true],
    [{ containerStatuses: [{ name: "a", state: { waiting: { reason: "PodInitializing" } } }], initContainerStatuses: [{ name: "init", state: crashed }] }, "init", false],
  ]) {
    assert.deepEqual(failedRun({ metadata: {}, status }), { name, isPrevious });
  }
}

/** The link `x` keeps its focus while other rows come, go and move, and while its container's attributes change. */
async function focusSurvivesUpdates() {
  const faults = await page.evaluate(async () => {
    const [{ h, update }, { table }] = await Promise.all([import("/dom.js"), import("/table.js")]);
    const view = (names) => h("div", { [`data-${names}`]: "" }, table(["Name", "Status"], [...names].map((name) => [h("a", { href: `#${name}` }, name), names])));
    const orders = ["x", "ax", "xa", "abx", "bxa", "xba"];
    return orders.flatMap((before) => orders.flatMap((after) => {
      const parent = document.body.appendChild(h("div", {}, view(before)));
      const link = parent.querySelector("a[href='#x']");
      link.focus();
      update(parent, [view(after)]);
      const isRight = document.activeElement === link && parent.isEqualNode(h("div", {}, view(after)));
      parent.remove();
      return isRight ? [] : [`${before} to ${after}`];
    }));
  });
  assert.deepEqual(faults, []);
}

async function trouble(markup) {
  await open("Members");
  const loseVoter = (status) => (status.members.find(({ role }) => role === "voter").state = "dead");
  await withEdited("**/v1/status", loseVoter, async () => {
    await sees("Degraded");
    await fits("degraded");
  });
  await page.reload();
  await sees("Last snapshot");
  await page.route("**/v1/status", () => {});
  await sees("No answer");
  assert.doesNotMatch(await page.locator("main").innerText(), /Healthy|alive/);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await open("Problems");
  await row(/Pod default\/waiting Warning/);
  await row(/Deployment default\/stuck .*missing/);
  await fits("problems");
  await open("Deployment default/stuck");
  await row(/^ReplicaFailure True FailedCreate/);
  await fits("deployment");
  await open("YAML");
  await sees(markup);
  assert.equal(await page.locator("main img").count(), 0);
  assert.doesNotMatch(await page.locator("pre").textContent(), /managedFields|fieldsV1/);
  await fits("yaml");
  await page.getByLabel("Managed fields").check();
  await sees("fieldsV1");
  await open("Backups");
  await row(/data none recorded.*Not scheduled/);
  await open("Volumes");
  await open("data");
  await sees("Not bound to a volume");

  // A user with rights in one namespace sees its problems, and learns what was not checked.
  await page.route(/\/v1\/[a-z]+(\?|$)/, (route) => route.fulfill({ status: 403, json: { message: "forbidden" } }));
  await open("Problems");
  await withEdited("**/workloads", (workloads) => (workloads.allNamespaces = false), async () => {
    await row(/Deployment default\/stuck/);
    await sees(/Not checked.*Members, other namespaces, Nodes/);
    await page.waitForFunction(() => document.querySelector("label input")?.value === "default");
    await open("Nodes");
    await sees("forbidden");
    assert.doesNotMatch(await page.locator("main").innerText(), /Loading/);
  });
  // Until a reload, the page still takes its user for a tenant, and would choose the namespace again.
  await page.reload();
  await page.evaluate(() => sessionStorage.removeItem("namespace"));
  await page.reload();
}

/** These members run no kubelet, so the usage is supplied. The first sample must outlive a reload. */
async function usage() {
  await open("Usage");
  for (const cpu of ["750m", "250m"]) {
    const json = { items: [{ metadata: { name: "n1" }, usage: { cpu, memory: "2097152Ki" } }] };
    await page.route(/v1beta1\/nodes/, (route) => route.fulfill({ json }));
    await page.reload();
    await row(new RegExp(`^n1 .*peak 750m ?${cpu} .*2.0 GiB`));
  }
  await fits("usage");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

/** These members run no kubelet, so the last log is supplied. */
async function timeline(markup) {
  await open("History");
  await Promise.all([row(/deployment\/stuck created/), row(/member\/n2 n2 admitted/), sees(markup)]);
  await fits("history");
  await page.getByLabel("Namespace").fill("kube-system");
  await page.getByLabel("Namespace").press("Enter");
  await page.getByRole("row", { name: /deployment\/stuck|member\// }).first().waitFor({ state: "detached" });
  await page.getByLabel("Namespace").fill("");
  await page.getByLabel("Namespace").press("Enter");
  await row(/deployment\/stuck created/);
  await page.getByRole("link", { name: "deployment/stuck" }).first().press("Enter");
  await Promise.all([sees("Deployment default/stuck"), row(/deployment\/stuck ScalingReplicaSet/)]);
  const json = { pods: [{ name: "gone", node: "n1", keptMs: Date.now(), log: markup }], unreachable: [] };
  await page.route(/lastlogs\?namespace=default&pod=gone/, (route) => route.fulfill({ json }));
  await page.goto(new URL("#/pods/default/gone", url).href);
  await page.locator("pre", { hasText: markup }).waitFor();
  assert.equal(await page.locator("main img").count(), 0);
  await fits("last-log");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

const scenarios = {
  async cluster({ leader, pid, markup, blocks }) {
    assert.equal((await fetch(new URL("/api/v1/pods", url))).status, 401);
    await Promise.all([sees("1 failure"), sees(/survives?/), row(/^default \d+ 0\/1/)]);
    assert.ok(!page.url().includes("token"));
    await page.keyboard.press("Tab");
    assert.equal(await page.locator(":focus").textContent(), "Overview");
    await fits("overview");
    await open("Members");
    await sees("Last snapshot");
    await fits("members");
    const upgrading = (status) => {
      status.upgrade = { version: "9.9", phase: "Running", done: ["n1"], skipped: [], restarting: "n2" };
      status.transitions = [{ member: status.members[0].id, from: "standby", to: "voter", phase: "Learning", reason: markup }];
    };
    await withEdited("**/v1/status", upgrading, () => Promise.all([sees("n2 is restarting"), sees(`standby → voter, Learning (${markup})`)]));
    await chain(blocks);
    await pods(markup);
    rules();
    await focusSurvivesUpdates();
    await trouble(markup);
    await usage();
    await timeline(markup);
    for (const [view, text] of [["Nodes", "n4"], ["Workloads", "0/1"], ["Traffic", "None"], ["Services", "kube-dns"], ["Compliance", "there is no audit log"]]) {
      await open(view);
      await sees(text);
      await fits(view.toLowerCase());
    }

    // The console is connected to the leader. The Event of its replacement must arrive without a reload.
    await open("Events");
    await sees("RoleChanged");
    process.kill(pid, "SIGKILL");
    await sees(`replaces ${leader}`);
    await warns(`Member ${leader}`);
    await fits("events");
    await open("Members");
    await row(new RegExp(`^${leader} worker dead`));
    await row(/ leader alive/);
    await fits("failover");
    const areDown = await page.evaluate(async (names) => names.map((await import("/cluster.js")).isMemberDown), [leader, "expelled", leader === "n1" ? "n2" : "n1"]);
    assert.deepEqual(areDown, [true, true, false]);
    await open("History");
    await sees(`replaces ${leader}`);
    await open("Chain");
    await sees(`replaces ${leader}`);
    await sees("Verified in this browser");
  },

  /** The pod of the replicated claim `data` has moved from the dead machine `lost` to `serving`. */
  async lostMachine({ lost, serving }) {
    await warns(`Member ${lost}`);
    await sees("If a machine dies now");
    await fits("lost-machine");
    await open("Nodes");
    await Promise.all([row(new RegExp(`^${lost} Machine down`)), row(new RegExp(`^${serving} Ready`))]);
    await open("Volumes");
    await open("data");
    await Promise.all([row(new RegExp(`^${serving} InSync`)), row(new RegExp(`^${lost} (Away|Unreachable)`))]);
    assert.equal(await page.getByRole("row", { name: lost }).locator(".good").count(), 0);
  },

  async failedUpload({ address }) {
    await open("Problems");
    await row(new RegExp(`Failing the latest snapshot failed.*${address}`));
    assert.doesNotMatch(await page.locator("main").innerText(), /Signature|Credential/);
    await open("Members");
    await sees("Degraded");
  },

  async upload() {
    await open("Members");
    await Promise.all([sees("Healthy"), sees(/^\d+[sm] ago$/)]);
  },

  async shop() {
    await open("Applications");
    await row(/cart → payment .*the gateway/);
    assert.deepEqual([await page.locator("svg circle").count(), await page.locator("svg .call").count()], [5, 5]);
    await fits("applications");
  },

  async pod({ name, line, image }) {
    await open("Pods");
    await open(name);
    await page.locator("pre", { hasText: line }).waitFor();
    await fits("logs");
    await open("Images");
    await sees(image);
    await fits("images");
  },
};

try {
  await page.goto(url);
  await scenarios[scenario](JSON.parse(input));
  assert.deepEqual(problems, []);
} catch (error) {
  console.error(problems, (await page.locator("body").innerText()).slice(0, 2000));
  throw error;
} finally {
  await browser.close();
}
