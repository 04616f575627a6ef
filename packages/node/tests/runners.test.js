// Runs failing tests under Jest and Vitest. compat-tests/bindings.sh installs both.
"use strict";

const assert = require("node:assert/strict");
const { spawnSync } = require("node:child_process");
const { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } = require("node:fs");
const { dirname, join, resolve } = require("node:path");
const { test } = require("node:test");

// Each cluster's report names a different client id. No timeout may expire before its cluster has started.
const MARK = 'const mark = (kafka, clientId) => kafka.delay("Fetch", 0, { clientId });';

const SUITE = `
describe("shared", () => {
  let kafka;
  beforeAll(async () => mark((kafka = await startCluster()), "shared"), 60000);
  afterAll(() => kafka.close());
  test("passes", () => {});
  test("hangs", () => new Promise(() => {}), 50);
});

describe("closed by a hook", () => {
  let kafka;
  beforeEach(async () => mark((kafka = await startCluster()), "hook"), 60000);
  afterEach(() => kafka.close(), 60000);
  test("waits", () => kafka.waitUntilStable("g"), 50);
});

test("throws", () => withCluster({}, (kafka) => mark(kafka, "thrown").then(() => kafka.kill(9))), 60000);

describe("withCluster", () => {
  let running;
  const start = (ready) => (running = withCluster({}, (kafka) => mark(kafka, "own").then(ready).then(() => kafka.waitUntilStable("g", { timeoutMs: 600000 }))));
  beforeEach(() => new Promise(start), 60000);
  test("waits", () => running, 50);
});

test("fails without a cluster", () => Promise.reject(new Error("unrelated")));
`;

const FAILING_SETUP = `
describe("outer", () => {
  let kafka;
  beforeAll(async () => mark((kafka = await startCluster()), "outer"), 60000);
  afterAll(() => kafka.close(), 60000);
  describe("inner", () => {
    beforeAll(() => new Promise(() => {}), 50);
    test("is skipped", () => {});
  });
});

describe("same", () => {
  let kafka;
  beforeAll(async () => mark((kafka = await startCluster()), "same"), 60000);
  beforeAll(() => new Promise(() => {}), 50);
  afterAll(() => kafka.close(), 60000);
  test("is skipped", () => {});
});
`;

const RUNNERS = {
  jest: ["suite.test.js", 'const { startCluster, withCluster } = require("dohle");', ["--config={}"]],
  vitest: [
    "suite.test.mjs",
    'import { startCluster, withCluster } from "dohle"; import { afterAll, afterEach, beforeAll, beforeEach, describe, test } from "vitest";',
    ["run"],
  ],
};

/** Fails if the runner does not exit by itself. */
function run(context, runner, suite, ...flags) {
  const [file, imports, commonFlags] = RUNNERS[runner];
  const cwd = mkdtempSync(resolve("runner-"));
  context.after(() => rmSync(cwd, { recursive: true }));
  writeFileSync(join(cwd, file), imports + MARK + suite);
  const command = join(dirname(require.resolve(`${runner}/package.json`)), "../.bin", runner);
  const { stdout, stderr, error } = spawnSync(command, [...commonFlags, ...flags], { cwd, encoding: "utf8", timeout: 120_000 });
  assert.ifError(error);
  assert.ok(stdout || existsSync(join(cwd, "results.json")), stderr);
  return { cwd, stderr };
}

const marksIn = (text) => [...text.matchAll(/client_id="(\w+)" ms=0, hits/g)].map(([, clientId]) => clientId);

for (const runner of Object.keys(RUNNERS)) {
  test(`a test that times out under ${runner} gets the report once, and its wait ends`, (context) => {
    const { cwd } = run(context, runner, SUITE, runner === "jest" ? "--json" : "--reporter=json", "--outputFile=results.json");
    const results = readFileSync(join(cwd, "results.json"), "utf8");
    const reports = JSON.parse(results).testResults[0].assertionResults.map(({ failureMessages }) => marksIn(failureMessages.join()));
    assert.deepEqual(reports, [[], ["shared"], ["hook"], ["thrown"], ["own"], []], results);
  });
}

// Vitest's JSON omits the errors of suites.
test("a suite whose beforeAll times out under vitest gets the report", (context) => {
  const { stderr } = run(context, "vitest", FAILING_SETUP);
  assert.deepEqual([...new Set(marksIn(stderr))].sort(), ["outer", "same"], stderr);
});
