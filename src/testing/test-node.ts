/** A node process of a test cluster, with its certificate and its links to the others. */

import { join } from "node:path";
import { FIRST_ADMIN } from "../model/users.ts";
import { NodeProcess, type NodeProcessOptions } from "../server/node-process.ts";
import { tlsFlags, writeCertificates } from "../tls/certificate-files.ts";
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

const ENDING: readonly NodeJS.Signals[] = ["SIGKILL", "SIGTERM", "SIGINT"];

/** A node whose links refuse connections while its process is not running. */
export class TestNode extends NodeProcess {
  readonly #network: Network | null;
  /** Whether the last process exited on its own with an error. */
  hasFailed = false;
  /** Whether the process has received SIGSTOP and no SIGCONT since. */
  isPaused = false;
  /** Whether the process has received a signal that terminates it. */
  #isEnding = false;
  #hasOwnFlags = false;

  constructor(given: Pick<NodeProcessOptions, "id" | "endpoint" | "peers">, setup: NodeSetup) {
    const { dir, isTemporary, args, env, tls, network } = setup;
    const { id } = given;
    const links = network?.environment(id, env["NODE_OPTIONS"], isTemporary ? dir : null) ?? {};
    super({
      ...given,
      dir: join(dir, `node${id}`),
      log: join(dir, `node${id}.log`),
      args: tls ? [...args, ...tlsFlags(join(dir, "certs"), `node-${id}`)] : args,
      env: { ...withoutSettings(), ...env, ...links },
    });
    this.#network = network;
  }

  override start(more: readonly string[] = []): void {
    if (this.pid !== null) return;
    super.start(more);
    // The network is gone once the cluster has stopped.
    const listening = (isListening: boolean) => {
      this.#network?.listening(this.id, isListening).catch(() => undefined);
    };
    listening(true);
    this.hasFailed = false;
    this.isPaused = false;
    this.#isEnding = false;
    this.#hasOwnFlags = more.length > 0;
    void this.exited.then((how) => {
      this.hasFailed = /^(exit status [^0]|cannot start)/.test(how);
      listening(false);
    });
    this.unref();
  }

  override signal(signal: NodeJS.Signals): void {
    super.signal(signal);
    if (signal === "SIGSTOP" || signal === "SIGCONT") this.isPaused = signal === "SIGSTOP";
    if (ENDING.includes(signal)) this.#isEnding = true;
  }

  /** Whether the process is running and is neither paused nor about to exit. */
  get isUp(): boolean {
    return this.pid !== null && !this.isPaused && !this.#isEnding;
  }

  /** Returns the node to the state in which the cluster started it, restarting it only if necessary. */
  async restore(): Promise<void> {
    if (this.#isEnding || this.#hasOwnFlags) await this.kill();
    if (this.isPaused) this.signal("SIGCONT");
    this.start();
  }
}

/** Whether a node is running. A test may have replaced it with a plain `NodeProcess`. */
export function isUp(node: NodeProcess): boolean {
  return node instanceof TestNode ? node.isUp : node.pid !== null;
}

export function hasFailed(node: NodeProcess): boolean {
  return node instanceof TestNode && node.hasFailed;
}

/**
 * Unsets all `BALSA_` variables. A test that inherited `BALSA_ARCHIVE` from an app's .env file would write to the real
 * backup.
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
