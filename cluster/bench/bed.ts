/** The cluster and table that all metrics use. */

import { resolve } from "node:path";
import type { Database } from "../../src/client/index.ts";
import { TestCluster } from "../../src/testing/cluster.ts";
import { ClientLinks } from "../../test/support/clusters/client-links.ts";
import { CpuMeter } from "./processes.ts";
import type { Settings } from "./settings.ts";

/** The value of every row: 100 bytes. */
export const TEXT = "x".repeat(100);
export const INSERT = "INSERT INTO bench VALUES (?, ?)";
export const SELECT = "SELECT value FROM bench WHERE id = ?";

/** Rows of one request when a table is filled, and requests under way at once. */
const FILL_ROWS = 500;
const FILL_REQUESTS = 4;

export class Bed {
  readonly settings: Settings;
  readonly cluster: TestCluster;
  /** One client of all nodes. */
  readonly db: Database;
  /** Of a bed whose connections can be cut. */
  readonly clients: ClientLinks | null;
  readonly #print: (figure: object) => void;
  #nextKey = 1;

  private constructor(
    settings: Settings,
    cluster: TestCluster,
    print: (figure: object) => void,
    clients: ClientLinks | null,
  ) {
    this.settings = settings;
    this.cluster = cluster;
    this.clients = clients;
    const links = clients === null ? {} : { endpoints: clients.endpoints(), discover: false };
    this.db = cluster.connect(links);
    this.#print = print;
  }

  /**
   * Three nodes, unless another number is given, with their data under the system's temporary
   * directory. Connections use proxies only if they are to be cut.
   */
  static async make(
    settings: Settings,
    print: (figure: object) => void,
    nodes = 3,
    args: readonly string[] = [],
    canBeCut = false,
  ): Promise<Bed> {
    const { tls } = settings;
    const cluster = await TestCluster.start({ nodes, args, tls, directConnections: !canBeCut });
    try {
      await cluster.ready();
      const clients = canBeCut ? await ClientLinks.open(cluster.nodes) : null;
      const bed = new Bed(settings, cluster, print, clients);
      await bed.db.exec("CREATE TABLE bench (id INTEGER PRIMARY KEY, value TEXT)");
      return bed;
    } catch (error) {
      await cluster.stop();
      throw error;
    }
  }

  print(figure: object): void {
    this.#print(figure);
  }

  /** Ascending, never twice. */
  key(): number {
    this.#nextKey += 1;
    return this.#nextKey - 1;
  }

  /** Adds rows with ascending keys. */
  async fill(rows: number): Promise<void> {
    let left = rows;
    const worker = async () => {
      while (left > 0) {
        const count = Math.min(FILL_ROWS, left);
        left -= count;
        const statements = Array.from({ length: count }, () => {
          return { sql: INSERT, args: [this.key(), TEXT] };
        });
        await this.db.batch(statements);
      }
    };
    await Promise.all(Array.from({ length: FILL_REQUESTS }, worker));
  }

  /** Watches all processes as they are now; readers that are started later are not seen. */
  async meter(): Promise<CpuMeter> {
    return new CpuMeter(this.cluster, (await this.cluster.leader()).id);
  }
}

/** Imports this module from another checkout. */
export function bedModuleOf(checkout: string): Promise<typeof import("./bed.ts")> {
  return import(resolve(checkout, "cluster/bench/bed.ts"));
}
