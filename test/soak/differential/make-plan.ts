/** Generates a run from a seed: a schema with constraints, and requests of which a third fail. */

import type { StatementWithArgs } from "../../../src/model/statement.ts";
import type { BindValue } from "../../../src/model/value.ts";
import type { Made } from "../determinism/draft.ts";
import { Expressions } from "../determinism/expressions.ts";
import { requestStep, schemaSteps, transactionStep } from "../determinism/make-plan.ts";
import { Mixtures } from "../determinism/mixtures.ts";
import type { Part, Step } from "../determinism/plan.ts";
import { RandomChoices } from "../determinism/random-choices.ts";
import { SchemaChanges } from "../determinism/schema-changes.ts";
import { SchemaMaker } from "../determinism/schemas.ts";
import { StatementMaker } from "../determinism/statements.ts";
import { fixedStatement, fixedText } from "./fixed-functions.ts";
import { HalfWayMaker } from "./half-way.ts";
import { ReadingMaker } from "./readings.ts";
import { addTraps, type TrapTable } from "./traps.ts";

/** A `read` step runs on a reader after all earlier requests. */
export type DifferentialStep =
  | Step
  | {
      readonly kind: "read";
      readonly statement: StatementWithArgs;
      /** Whether the reader shares its snapshot with other reads. */
      readonly isShared: boolean;
    };

export interface DifferentialPlan {
  readonly seed: number;
  readonly steps: readonly DifferentialStep[];
}

const REQUESTS = 250;
const KEPT = 40;
/** Replacement values for a repeated statement. */
const VALUES: readonly BindValue[] = [
  null,
  1,
  2,
  11,
  13,
  1_200,
  2.5,
  "x",
  "many",
  "{bad",
  "abort",
  "fail",
  "ignore",
  -(2n ** 63n),
];

/**
 * Repeats earlier statements with the same or different values, to test what is cached per SQL
 * text.
 */
class Repeats {
  readonly #random: RandomChoices;
  readonly #kept: Made[] = [];

  constructor(random: RandomChoices) {
    this.#random = random;
  }

  keep(made: Made): Made {
    if (this.#kept.length < KEPT) this.#kept.push(made);
    else this.#kept[this.#random.below(KEPT)] = made;
    return made;
  }

  make(): Made | null {
    if (this.#kept.length === 0) return null;
    const { statement, covers } = this.#random.pick(this.#kept);
    const { sql, args } = statement;
    if (!Array.isArray(args) || this.#random.chance(0.2)) return { statement, covers };
    const changed = args.map((value: BindValue) => {
      if (this.#random.chance(0.25)) return this.#random.pick(VALUES);
      return typeof value === "number" ? value + this.#random.below(30) : value;
    });
    return { statement: { sql, args: changed }, covers };
  }
}

export function makePlan(seed: number): DifferentialPlan {
  const random = new RandomChoices(seed);
  const expressions = new Expressions(random);
  const schemas = new SchemaMaker(random, expressions);
  const isSmall = random.chance(0.7);
  const schema = isSmall ? schemas.makeSmall() : schemas.make();
  const traps = addTraps(random, schema);
  const statements = new StatementMaker(random, expressions, schema);
  const changes = new SchemaChanges(random, schema);
  const mixtures = new Mixtures(random, schema, statements);
  const halfWay = new HalfWayMaker(random, schema, traps);
  const readings = new ReadingMaker(random, schema);
  const repeats = new Repeats(random);
  const one = (): Made =>
    repeats.keep(
      random.weighted<() => Made>([
        [5, () => halfWay.make()],
        [2, () => halfWay.rows()],
        [1, () => halfWay.fewer()],
        [5, () => repeats.make() ?? halfWay.rows()],
        [4, () => statements.make()],
      ])(),
    );
  const several = (): Made[] => random.list(random.between(2, 5), one);
  const groups = isSmall ? { make: several } : mixtures;
  const makers = { statements: { make: one }, changes, mixtures: groups };
  const steps: DifferentialStep[] = [...schemaSteps(random, schema)];
  for (let i = 0; i < 6; i++) steps.push(requestStep(random, [halfWay.rows()]));
  for (let i = 0; i < REQUESTS; i++) {
    steps.push(
      random.weighted<() => DifferentialStep>([
        [50, () => requestStep(random, [one()])],
        [14, () => requestStep(random, several())],
        [isSmall ? 0.3 : 3, () => requestStep(random, [changes.make()])],
        [3, () => requestStep(random, [readings.write()])],
        [3, () => requestStep(random, groups.make())],
        [isSmall ? 0.3 : 2, () => scriptStep([changes.make(), halfWay.rows(), halfWay.make()])],
        [10, () => transactionStep(random, makers)],
        [40, () => ({ kind: "read", statement: readings.make(), isShared: random.chance(0.7) })],
        [0.3, () => ({ kind: "lose", share: 0 })],
        [0.2, () => ({ kind: "handover" })],
      ])(),
    );
  }
  for (const table of traps) {
    const make = singleRowInserts(random, table);
    steps.push(...random.list(8, () => requestStep(random, [make()])));
    steps.push(
      transactionStep(random, {
        statements: { make },
        changes,
        mixtures: { make: () => [make()] },
      }),
    );
  }
  return { seed, steps: steps.map((step) => fixed(step, schema.fts.length > 0)) };
}

/**
 * Returns a generator of inserts that share their text and differ in their values, as the fast path
 * requires.
 */
function singleRowInserts(random: RandomChoices, { name, columns }: TrapTable): () => Made {
  const clause = random.pick(["", "", " OR FAIL", " OR IGNORE", " OR REPLACE"]);
  const into = `${name}(${columns.map((column) => column.name).join()})`;
  const returning = random.pick([
    "",
    " RETURNING *",
    " RETURNING *",
    ` RETURNING ${random.pick(columns).name}`,
  ]);
  const sql = `INSERT${clause} INTO ${into} VALUES (${columns.map(() => "?").join()})${returning}`;
  return () => {
    const unique = random.between(5_000, 5_020);
    const args = columns.map(({ fits }) =>
      random.chance(0.1) ? random.pick(VALUES) : fits(unique),
    );
    return { statement: { sql, args }, covers: [] };
  };
}

/** A script has no parameters. */
function scriptStep(list: readonly Made[]): Step {
  const plain = list.filter(
    ({ statement: { args } }) => args === undefined || (args as []).length === 0,
  );
  return {
    kind: "script",
    sql: plain.map(({ statement }) => statement.sql).join(";\n"),
    covers: [],
  };
}

function fixed(step: DifferentialStep, hasFullText: boolean): DifferentialStep {
  const fix = (statement: StatementWithArgs) => fixedStatement(statement, hasFullText);
  const fixedPart = (part: Part): Part =>
    part.kind === "run" ? { ...part, statements: part.statements.map(fix) } : part;
  switch (step.kind) {
    case "request":
      // The clock advances by less than a session's lifetime.
      return { ...step, dtMs: 1, statements: step.statements.map(fix) };
    case "script":
      return { ...step, sql: fixedText(step.sql, hasFullText) };
    case "read":
      return { ...step, statement: fix(step.statement) };
    case "transaction":
      return { ...step, parts: step.parts.map(fixedPart) };
    default:
      return step;
  }
}
