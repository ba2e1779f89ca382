import { expect, test } from "vitest";
import { withDeepCheck } from "../../src/engine/content/deep-check.ts";
import type { DigestEvents } from "../../src/ports/snapshot.ts";
import { damageTable } from "./support/file-faults.ts";
import { abandoningWorker } from "./support/inline-worker.ts";
import { filesOf, leaderWith } from "./support/named-harness.ts";

test("a deep check names a damaged and a costly database, and reports only the damaged one for quarantine", async () => {
  const leader = leaderWith("bad", "costly", "good");
  leader.core.close();
  const files = filesOf(leader.path);
  damageTable(files.get("bad") as string);
  const worker = abandoningWorker((input) =>
    (input as { path: string }).path === files.get("costly") ? "too costly" : null,
  );
  const [damage, unchecked, reported]: [string[], string[], string[]] = [[], [], []];
  const error = await new Promise((ended) => {
    const events = {
      progress() {},
      damage: (line: string) => damage.push(line),
      unchecked: (line: string) => unchecked.push(line),
      ended,
    } as unknown as DigestEvents;
    withDeepCheck(
      {
        mainPath: leader.path,
        withWorker: (use) => use({ ...worker, async kill() {} }),
        onDamage: ({ name }) => reported.push(name),
      },
      { deep: true, from: 0 },
      events,
      (digest) => {
        digest.ended(null, { index: 1, content: null, all: "" });
        return { open() {}, cancel() {} };
      },
    );
  });
  expect(error).toBeNull();
  expect(new Set(damage.map((line) => line.split(":")[0]))).toEqual(new Set(['database "bad"']));
  expect(unchecked).toEqual(['database "costly" was not checked: too costly']);
  expect(reported).toEqual(["bad"]);
});
