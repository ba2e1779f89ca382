/**
 * Names that an `@example` may use without declaring them. The package's own exports need no import
 * either.
 */

import type { ClusterAdmin, Database, Transaction } from "balsa";
import type { EmbeddedNode } from "balsa/embedded";
import type { ShardAdmin } from "balsa/shards";
import type { TestCluster } from "balsa/testing";

export declare class City {
  id: number;
  name: string;
  country: string;
  population: number;
}

export declare const db: Database;
export declare const tx: Transaction;
export declare const admin: ClusterAdmin;
export declare const shardAdmin: ShardAdmin;
export declare const node: EmbeddedNode;
export declare const cluster: TestCluster;

export declare const id: number;
export declare const name: string;
export declare const codes: string[];
export declare const schema: Record<string, never>;
export declare function transfer(tx: Transaction): Promise<void>;
export declare function beforeEach(hook: () => unknown): void;

// Stand-ins for packages that this repository does not install.
export declare const PrismaClient: new (options: { adapter: object }) => object;
export declare const NodeSDK: new (options: { instrumentations: object[] }) => { start(): void };
