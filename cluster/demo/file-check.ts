/** Compares the files of stopped nodes with the acknowledged writes. */

import { join } from "node:path";
import type { TestCluster } from "balsa/testing";
import Database from "better-sqlite3";
import { readContent } from "../../src/engine/shared/content/content-digest.ts";
import type { Writers } from "./ledger.ts";

export interface FileCheck {
  /** The number of acknowledged rows that are missing from a node. */
  readonly lost: number;
  /** The number of rows that a node has more than once. */
  readonly duplicated: number;
  /** The number of writes with an unknown outcome that were applied. */
  readonly unknownApplied: number;
  /** The number of rows that no client wrote, or whose write failed. */
  readonly invented: number;
  readonly identical: boolean;
  /** Each node's number of ledger rows and a digest of its whole content. */
  readonly nodes: readonly {
    readonly id: number;
    readonly rows: number;
    readonly digest: string;
  }[];
}

export function checkFiles(cluster: TestCluster, writers: Writers): FileCheck {
  const worst = { lost: 0, duplicated: 0, unknownApplied: 0, invented: 0 };
  const nodes = cluster.nodes.map(({ id, dir }) => {
    const file = new Database(join(dir, "main.db"), { readonly: true, fileMustExist: true });
    try {
      const found = checkLedger(file, writers);
      worst.lost = Math.max(worst.lost, found.lost);
      worst.duplicated = Math.max(worst.duplicated, found.duplicated);
      worst.unknownApplied = Math.max(worst.unknownApplied, found.unknownApplied);
      worst.invented = Math.max(worst.invented, found.invented);
      return { id, rows: found.rows, digest: readContent(file).digest.slice(0, 16) };
    } finally {
      file.close();
    }
  });
  return { ...worst, identical: new Set(nodes.map(({ digest }) => digest)).size === 1, nodes };
}

function checkLedger(file: Database.Database, writers: Writers) {
  const acknowledged = writers.acknowledged.map((numbers) => new Set(numbers));
  const found = { rows: 0, lost: 0, duplicated: 0, unknownApplied: 0, invented: 0 };
  let present = 0;
  const groups = file.prepare("SELECT writer, seq, count(*) AS n FROM ledger GROUP BY writer, seq");
  for (const group of groups.iterate()) {
    const { writer, seq, n } = group as { writer: number; seq: number; n: number };
    found.rows += n;
    if (n > 1) found.duplicated++;
    if (acknowledged[writer]?.has(seq)) present++;
    else if (writers.unknown[writer]?.has(seq)) found.unknownApplied++;
    else found.invented++;
  }
  found.lost = writers.count - present;
  return found;
}
