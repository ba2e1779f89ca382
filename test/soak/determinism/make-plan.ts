/** Generates a run from a seed, consisting of a schema, requests and leader changes. */

import type { Made } from "./draft.ts";
import { Expressions } from "./expressions.ts";
import { Mixtures } from "./mixtures.ts";
import type { Part, Plan, Step } from "./plan.ts";
import { RandomChoices } from "./random-choices.ts";
import { SchemaChanges } from "./schema-changes.ts";
import { type Schema, SchemaMaker } from "./schemas.ts";
import { StatementMaker } from "./statements.ts";

export function makePlan(seed: number): Plan {
  const random = new RandomChoices(seed);
  const expressions = new Expressions(random);
  const schema = new SchemaMaker(random, expressions).make();
  const statements = new StatementMaker(random, expressions, schema);
  const changes = new SchemaChanges(random, schema);
  const mixtures = new Mixtures(random, schema, statements);
  const steps: Step[] = [...schemaSteps(random, schema)];
  // Insert rows first, so that query plans matter and conflicts occur.
  for (let i = 0; i < 5; i++) steps.push(requestStep(random, [statements.bulk()]));
  for (let i = 0; i < 8; i++) steps.push(requestStep(random, [statements.make()]));
  for (let i = random.between(40, 90); i > 0; i--) {
    steps.push(
      random.weighted<() => Step>([
        [52, () => requestStep(random, [statements.make()])],
        [
          16,
          () =>
            requestStep(
              random,
              random.list(random.between(2, 5), () => statements.make()),
            ),
        ],
        [12, () => requestStep(random, [changes.make()])],
        [2, () => ({ kind: "setting", ...changes.setting() })],
        [
          2,
          () =>
            requestStep(random, [changes.withoutForeignKeys(), changes.make(), statements.make()]),
        ],
        [12, () => requestStep(random, mixtures.make())],
        [4, () => requestStep(random, [statements.make(), changes.make(), statements.make()])],
        [3, () => requestStep(random, [changes.analyze(), failing()])],
        [3, () => scriptStep(random, changes)],
        [7, () => transactionStep(random, { statements, changes, mixtures })],
        [14, () => ({ kind: "commit" })],
        [5, () => ({ kind: "lose", share: random.pick([0, 0.5, 1]) })],
        [3, () => ({ kind: "handover" })],
      ])(),
    );
  }
  return { seed, steps };
}

/** Puts most DDL into its own request, so that a failure undoes nothing else. */
export function schemaSteps(random: RandomChoices, { ddl, covers }: Schema): Step[] {
  const steps: Step[] = ddl.map((sql, i) => ({
    kind: "request",
    statements: [{ sql }],
    session: false,
    continuesOnError: false,
    dtMs: 1,
    covers: i === 0 ? covers : [],
  }));
  if (random.chance(0.7)) steps.push({ kind: "commit" });
  return steps;
}

export function requestStep(random: RandomChoices, list: readonly Made[]): Step {
  return {
    kind: "request",
    statements: list.map(({ statement }) => statement),
    session: random.chance(0.4),
    continuesOnError: list.length > 1 && random.chance(0.3),
    dtMs: random.chance(0.02) ? 90_061_000 : random.pick([0, 1, 137, 5_000, -40_000]),
    covers: list.flatMap(({ covers }) => [...covers]),
  };
}

function scriptStep(random: RandomChoices, changes: SchemaChanges): Step {
  const list = [
    changes.make(),
    { statement: { sql: "INSERT INTO sink VALUES (1, random(), date(), 2)" }, covers: [] },
  ];
  if (random.chance(0.5)) list.push(changes.make());
  const sql = list.map(({ statement }) => statement.sql).join(";\n");
  return { kind: "script", sql, covers: list.flatMap(({ covers }) => [...covers]) };
}

export interface Makers {
  readonly statements: Pick<StatementMaker, "make">;
  readonly changes: SchemaChanges;
  readonly mixtures: Pick<Mixtures, "make">;
}

/** Closes every nested transaction that it opens. */
export function transactionStep(
  random: RandomChoices,
  { statements, changes, mixtures }: Makers,
): Step {
  const parts: Part[] = [];
  let depth = 0;
  for (let i = random.between(2, 8); i > 0; i--) {
    const list = random.chance(0.25)
      ? mixtures.make()
      : random.list(random.chance(0.2) ? 2 : 1, () => statements.make());
    if (random.chance(0.08)) list.push(random.pick([changes.make(), changes.analyze()]));
    const covers = list.flatMap((made) => [...made.covers]);
    parts.push({ kind: "run", statements: list.map(({ statement }) => statement), covers });
    if (random.chance(0.25)) {
      parts.push({ kind: "savepoint" });
      depth += 1;
    } else if (depth > 0 && random.chance(0.4)) {
      parts.push({ kind: random.pick(["release", "rollbackTo"]) });
      depth -= 1;
    }
  }
  for (; depth > 0; depth--) parts.push({ kind: random.pick(["release", "rollbackTo"]) });
  return { kind: "transaction", parts, commits: random.chance(0.8) };
}

function failing(): Made {
  return {
    statement: { sql: "INSERT INTO sink VALUES (abs(-9223372036854775808), 1, 2, 3)" },
    covers: [],
  };
}
