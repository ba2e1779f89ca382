/** `balsa cert`: creates and renews node and client certificates. */

import { existsSync, readdirSync } from "node:fs";
import { isIP } from "node:net";
import { basename, join } from "node:path";
import { type Command, InvalidArgumentError, Option } from "commander";
import { failLocally } from "../../model/operator.ts";
import {
  type CertificateOrder,
  readCertificates,
  writeCertificates,
} from "../../tls/certificate-files.ts";
import { parseId, parseInteger } from "../options.ts";
import { CliError, EXIT, type Output } from "../result.ts";
import { formatTable } from "../table.ts";

interface NodeList {
  /** Host names and addresses by node id. */
  readonly hosts: ReadonlyMap<number, readonly string[]>;
  /** Whether any id was omitted and inferred from its position in the list. */
  readonly isPositional: boolean;
}

interface CertOptions {
  readonly dir: string;
  readonly nodes?: NodeList;
  readonly client?: readonly string[];
  readonly days: number;
  readonly renew?: boolean;
  readonly replace?: boolean;
}

const HELP_END = `
Example: balsa cert --nodes 1=db-1,2=db-2+10.0.0.2,3=db-3 --client app
List every name and address by which a node is reached, joined by +.

balsa cert --renew renews all certificates in the directory, keeping their ids, names and CA.
Nodes and clients reload changed files automatically.
Copy to node 1: ca.pem, node-1.pem and node-1.key. Do not copy ca.key to the nodes: it can issue certificates for any identity.`;

export function define(command: Command, output: Output): void {
  command
    .description("create or renew TLS certificates for nodes and clients")
    .option("--dir <dir>", "directory for the files", "certs")
    .option("--nodes <list>", "ids and host names of the nodes: ID=NAME,ID=NAME,…", parseNodes)
    .option(
      "--client <name>",
      "client name; repeat the option or pass a comma-separated list",
      parseClients,
    )
    .option(
      "--days <n>",
      "certificate lifetime in days; the CA is valid for ten years",
      parseInteger(1, 3_650),
      365,
    )
    .addOption(
      new Option("--renew", "renew all certificates in the directory").conflicts([
        "nodes",
        "client",
        "replace",
      ]),
    )
    .option("--replace", "overwrite the existing certificates of these nodes and clients")
    .addHelpText("after", HELP_END)
    .action((options) => makeCertificates(options, output).catch(failLocally));
}

async function makeCertificates(options: CertOptions, output: Output): Promise<void> {
  const { dir, days } = options;
  const isNewAuthority = !existsSync(join(dir, "ca.pem")) && !existsSync(join(dir, "ca.key"));
  const wanted = options.renew === true ? allToRenew(dir) : requested(options, isNewAuthority);
  const hasOthers = existsSync(dir) && readdirSync(dir).some((name) => OWN_FILE.test(name));
  if (isNewAuthority && hasOthers) {
    const message = `${dir} has certificates, but not their CA: copy ca.pem and ca.key into it, or choose another --dir`;
    throw new CliError(EXIT.usage, message);
  }
  const files = await writeCertificates({ dir, days, ...wanted });
  const hosts = new Map([...wanted.nodes].map(([id, all]) => [`node-${id}.pem`, all.join("+")]));
  const rows = files.map(({ path, expires }) => {
    return [path, hosts.get(basename(path)) ?? "", expires.toISOString().slice(0, 10)];
  });
  output.out(formatTable(["CERTIFICATE", "HOSTS", "EXPIRES"], rows));
  output.err(
    isNewAuthority
      ? `Created a new CA in ${dir}. The nodes of an existing cluster will not accept its certificates.\n`
      : `Used the existing CA in ${dir}.\n`,
  );
  output.err(
    "Each certificate's key is stored next to it (.key). Do not copy ca.key to the nodes.\n",
  );
}

const OWN_FILE = /^(node|client)-.*\.pem$/;

type Wanted = Pick<CertificateOrder, "nodes" | "clients">;

/** Returns all certificates in the directory. @throws CliError if there are none */
function allToRenew(dir: string): Wanted {
  const found = readCertificates(dir);
  if (found.nodes.size + found.clients.length > 0) return found;
  const message = `${dir} has no certificates to renew: use --dir to specify where they were created`;
  throw new CliError(EXIT.usage, message);
}

/**
 * Returns the certificates requested on the command line.
 *
 * @throws CliError if the request is empty, ambiguous or would overwrite files
 */
function requested(options: CertOptions, isNewAuthority: boolean): Wanted {
  const { dir, client: clients = [] } = options;
  const nodes: NodeList["hosts"] = options.nodes?.hosts ?? new Map();
  if (nodes.size + clients.length === 0) {
    const message =
      "specify the nodes with --nodes or a client with --client, or renew all with --renew";
    throw new CliError(EXIT.usage, message);
  }
  // Membership changes over time, so ids can be inferred from positions only for a new cluster.
  if (options.nodes?.isPositional === true && !isNewAuthority) {
    const message = `${dir} already has a CA, so each node needs its id, as in --nodes 4=db-4. To renew, use --renew`;
    throw new CliError(EXIT.usage, message);
  }
  const names = [
    ...[...nodes.keys()].map((id) => `node-${id}`),
    ...clients.map((name) => `client-${name}`),
  ];
  const existing = names.map((name) => join(dir, `${name}.pem`)).filter((path) => existsSync(path));
  if (existing.length > 0 && options.replace !== true) {
    const message = `refusing to overwrite ${existing.join(", ")}: renew with --renew, or change the names with --replace`;
    throw new CliError(EXIT.usage, message);
  }
  return { nodes, clients };
}

const HOST_NAME = /^[A-Za-z0-9_*]([A-Za-z0-9._-]*[A-Za-z0-9])?$/;

/** Parses `1=db-1,2=db-2+10.0.0.2`. A missing id defaults to the node's position in the list. */
function parseNodes(text: string): NodeList {
  let isPositional = false;
  const nodes = new Map<number, readonly string[]>();
  for (const [at, part] of text.split(",").entries()) {
    const [, given, list = ""] = /^(?:([0-9]+)=)?(.*)$/.exec(part.trim()) ?? [];
    isPositional ||= given === undefined;
    const id = given === undefined ? at + 1 : parseId(given);
    const hosts = list.split("+");
    const invalid = hosts.find((host) => !HOST_NAME.test(host) && isIP(host) === 0);
    if (invalid !== undefined) {
      throw new InvalidArgumentError(
        `"${invalid}" is not a host name or address, such as db-1 or 10.0.0.1.`,
      );
    }
    if (nodes.has(id)) throw new InvalidArgumentError(`Node ${id} is listed twice.`);
    nodes.set(id, hosts);
  }
  return { hosts: nodes, isPositional };
}

function parseClients(text: string, before: readonly string[] = []): string[] {
  const names = text.split(",").map((name) => name.trim());
  const invalid = names.find((name) => !/^[A-Za-z0-9._-]{1,64}$/.test(name));
  if (invalid === undefined) return [...new Set([...before, ...names])];
  throw new InvalidArgumentError(
    `"${invalid}" is not a valid name; use letters, digits, dots and dashes.`,
  );
}
