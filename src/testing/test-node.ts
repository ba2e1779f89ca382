/** A node process of a test cluster, with its certificate and its links to the others. */

import { join } from "node:path";
import { FIRST_ADMIN } from "../model/users.ts";
import type { NodeProcess, NodeProcessOptions } from "../server/node-process.ts";
import { tlsFlags, writeCertificates } from "../tls/certificate-files.ts";
import { LinkedNode } from "./linked-node.ts";
import type { Network } from "./network.ts";

/** The settings shared by all nodes in a cluster. */
export interface NodeSetup {
  /** Contains the data, logs and certificates of all nodes. */
  readonly dir: string;
  /** Whether to remove the directory at the end. */
  readonly isTemporary: boolean;
  /** Additional flags for `balsa serve`. */
  readonly args: readonly string[];
  readonly env: NodeJS.ProcessEnv;
  readonly tls: boolean;
  /** Null if the nodes are connected directly. */
  readonly network: Network | null;
}

/**
 * A node with its files in the test cluster's directory, which does not keep the test's process
 * alive.
 */
export class TestNode extends LinkedNode {
  /** Whether the last process exited on its own with an error. */
  hasFailed = false;
  #hasOwnFlags = false;

  constructor(given: Pick<NodeProcessOptions, "id" | "endpoint" | "peers">, setup: NodeSetup) {
    const { dir, isTemporary, args, env, tls, network } = setup;
    const { id } = given;
    const options = {
      ...given,
      dir: dataDirOf(dir, id),
      log: join(dir, `node${id}.log`),
      args: tls ? [...args, ...tlsFlags(join(dir, "certs"), `node-${id}`)] : args,
      env: { ...withoutSettings(), ...env },
    };
    super(options, network, isTemporary ? dir : null);
  }

  override start(more: readonly string[] = []): void {
    if (this.pid !== null) return;
    super.start(more);
    this.hasFailed = false;
    this.#hasOwnFlags = more.length > 0;
    void this.exited.then((how) => {
      this.hasFailed = /^(exit status [^0]|cannot start)/.test(how);
    });
    this.unref();
  }

  /**
   * Returns the node to the state in which the cluster started it, restarting it only if necessary.
   */
  async restore(): Promise<void> {
    if (this.isEnding || this.#hasOwnFlags) await this.kill();
    if (this.isPaused) this.signal("SIGCONT");
    this.start();
  }
}

export function dataDirOf(clusterDir: string, id: number): string {
  return join(clusterDir, `node${id}`);
}

/** Whether a node is running. A test may have replaced it with a plain `NodeProcess`. */
export function isUp(node: NodeProcess): boolean {
  return node instanceof TestNode ? node.isUp : node.pid !== null;
}

export function hasFailed(node: NodeProcess): boolean {
  return node instanceof TestNode && node.hasFailed;
}

/**
 * Unsets all `BALSA_` variables. A test that inherited `BALSA_ARCHIVE` from an app's .env file
 * would write to the real backup.
 */
function withoutSettings(): NodeJS.ProcessEnv {
  const names = Object.keys(process.env).filter((name) => name.startsWith("BALSA_"));
  return Object.fromEntries(names.map((name) => [name, undefined]));
}

/** Issues the certificates of these nodes and of the administrator, if the cluster uses TLS. */
export async function issueCertificates(setup: NodeSetup, ids: readonly number[]): Promise<void> {
  if (!setup.tls) return;
  const nodes = new Map(ids.map((id) => [id, []]));
  await writeCertificates({
    dir: join(setup.dir, "certs"),
    nodes,
    clients: [FIRST_ADMIN],
    days: 30,
  });
}
