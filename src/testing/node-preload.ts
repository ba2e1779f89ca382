/**
 * Preloaded into each node of a test cluster to route its connections to other nodes through the
 * proxies.
 *
 * The node itself only sees the real addresses, and advertises those to its clients. If the test is
 * killed, the node removes the temporary files.
 */

import { readFileSync } from "node:fs";
import { Socket } from "node:net";
import { removeDirectory } from "../std/files.ts";
import { packageFile } from "../std/package-files.ts";

/** The option in NODE_OPTIONS that loads this file. */
export const PRELOAD = `--import=${packageFile("dist/testing/node-preload.js")}`;
/** Environment variable containing the path of the links file. */
export const LINKS_FILE = "BALSA_TEST_LINKS";
/** Environment variable containing this node's ID. */
export const LINKS_OF = "BALSA_TEST_LINKS_OF";
/** Environment variable containing the test's temporary directories, as JSON. */
export const TEMPORARY = "BALSA_TEST_TEMPORARY";

/** Maps a source node's ID and a target node's port to the port of the link between them. */
export interface LinkPorts {
  readonly [from: number]: { readonly [port: number]: number };
}

const { [LINKS_FILE]: file, [LINKS_OF]: id, [TEMPORARY]: temporary = "[]" } = process.env;

if (file !== undefined && id !== undefined) {
  // The node's child processes never connect to other nodes.
  const { NODE_OPTIONS = "" } = process.env;
  process.env["NODE_OPTIONS"] = NODE_OPTIONS.replace(PRELOAD, "").trim();
  delete process.env[LINKS_FILE];
  delete process.env[LINKS_OF];
  delete process.env[TEMPORARY];
  useLinks(() => (JSON.parse(readFileSync(file, "utf8")) as LinkPorts)[Number(id)] ?? {});
  const test = process.ppid;
  process.once("exit", () => {
    if (process.ppid !== test) for (const path of JSON.parse(temporary)) removeDirectory(path);
  });
}

/** Redirects each new connection to its link, if it has one. */
function useLinks(read: () => LinkPorts[number]): void {
  const { connect } = Socket.prototype;
  const redirect = (options: unknown): unknown => {
    if (typeof options !== "object" || options === null || !("port" in options)) return options;
    const link = read()[Number(options.port)];
    return link === undefined ? options : { ...options, port: link };
  };
  Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
    const [first] = args;
    // Node's internal calls pass the arguments as a single marked array.
    if (Array.isArray(first)) first[0] = redirect(first[0]);
    else args[0] = redirect(first);
    return Reflect.apply(connect, this, args);
  } as typeof connect;
}
