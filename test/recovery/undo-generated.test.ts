/** Undoes generated mistakes after random writes and schema changes, and compares with a model. */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { expect, test } from "vitest";
import { temporaryDirectory } from "./recorder.ts";
import { generateScenario } from "./undo-model.ts";
import { mistakeOnFiles } from "./undo-on-files.ts";

const SEEDS = 200;

test("an undo gives the model's result or changes nothing, and refuses only for a reason", async () => {
  const home = temporaryDirectory();
  let committed = 0;
  for (let seed = 1; seed <= SEEDS; seed += 1) {
    const { schema, mistake, name, later, query, untouched, undone, isClear } =
      generateScenario(seed);
    const story = `seed ${seed}:\n${[schema, mistake, ...later].join(";\n")}`;
    const dir = join(home, `${seed}`);
    mkdirSync(dir);
    const files = await mistakeOnFiles(dir, schema, mistake);
    for (const sql of later) files.write(sql);
    const undo = () =>
      files.undo([name], { skipConflicts: seed % 3 > 0 }).catch((error) => {
        if (error.code !== "REFUSED" && !/there was no table/.test(error.message))
          throw new Error(story, { cause: error });
        return { kind: "refused" };
      });
    const isCommitted = (await undo()).kind === "committed";
    expect(files.rows(query), story).toEqual(isCommitted || isClear ? undone : untouched);
    if (isCommitted) expect((await undo()).kind, story).toBe("unchanged");
    committed += Number(isCommitted);
    files.close();
  }
  expect(committed).toBeGreaterThan(SEEDS * 0.45);
}, 120_000);
