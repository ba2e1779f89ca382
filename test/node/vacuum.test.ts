/**
 * Tests compacting a node's database. The node must resume applying entries afterwards, whichever
 * step fails.
 */

import { beforeEach, describe, expect, it } from "vitest";
import type { Failure } from "../../src/model/errors.ts";
import { failure } from "../../src/model/errors.ts";
import { Vacuum } from "../../src/node/snapshot/vacuum.ts";
import type { Compacted } from "../../src/ports/snapshot.ts";
import { silent } from "./fakes.ts";

describe("compacting a node's database", () => {
  let calls: string[];
  let refusal: Failure | null;
  let copied: (error: Error | null, mark: Compacted | null) => void;
  let vacuum: Vacuum;

  const sink = {
    done: () => calls.push("done"),
    failed: ({ message }: Failure) => calls.push(`failed: ${message}`),
  };
  const BEGIN = ["pause", "suspend", "copy"];
  const END = ["resume", "continue"];

  beforeEach(() => {
    calls = [];
    refusal = null;
    vacuum = new Vacuum({
      logger: silent,
      compactor: {
        compact: (done) => {
          calls.push("copy");
          copied = done;
          return { cancel: () => done(new Error("cancelled"), null) };
        },
      },
      refusal: () => refusal,
      driver: { suspend: () => calls.push("suspend"), resume: () => calls.push("resume") },
      pause: (why) => calls.push(why === null ? "continue" : "pause"),
    });
  });

  it("the node applies no entries during a vacuum, and resumes afterwards", () => {
    vacuum.run(sink);
    expect(calls).toEqual(BEGIN);
    copied(null, { before: 2, after: 1, skipped: [] });
    expect(calls).toEqual([...BEGIN, ...END, "done"]);
    expect(vacuum.isInProgress).toBe(false);
  });

  it("a vacuum that fails to copy the file leaves it unchanged, and the node resumes applying entries", () => {
    vacuum.run(sink);
    copied(new Error("no space"), null);
    expect(calls).toEqual([...BEGIN, ...END, "failed: the database was not compacted: no space"]);
  });

  it("a vacuum stops copying when the node shuts down", () => {
    vacuum.run(sink);
    vacuum.stop();
    expect(calls).toEqual([...BEGIN, ...END, "failed: the database was not compacted: cancelled"]);
  });

  it("a vacuum is rejected if the node does not allow it or if another vacuum is in progress", () => {
    refusal = failure("REFUSED", "it leads");
    vacuum.run(sink);
    expect(calls).toEqual(["failed: it leads"]);
    refusal = null;
    vacuum.run(sink);
    calls = [];
    vacuum.run(sink);
    expect(calls).toEqual([expect.stringMatching(/^failed: .* already being compacted/)]);
  });

  it("any other replacement of the file waits until the vacuum has finished", () => {
    vacuum.run(sink);
    vacuum.afterwards(() => calls.push("reseed"));
    expect(calls).toEqual(BEGIN);
    copied(null, { before: 2, after: 1, skipped: [] });
    expect(calls).toContain("reseed");
    vacuum.afterwards(() => calls.push("at once"));
    expect(calls.at(-1)).toBe("at once");
  });
});
