/** Lets commands on a laptop reach the nodes through `kubectl port-forward`. */

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { promisify } from "node:util";
import { setTunnel } from "../../client/connection/host-resolver.ts";
import { OperatorError } from "../../model/operator.ts";
import { messageOf } from "../../std/error-message.ts";
import { type ClusterRecord, possibleAddresses } from "../folder/saved-cluster.ts";
import { serviceOf } from "./addresses.ts";

/** Runs kubectl until its input closes, so that it ends even if this process is killed. */
const KUBECTL = 'exec 3<&0; (read _ <&3; kill $$) >/dev/null 2>&1 & exec kubectl "$@"';
const OPEN_MS_MAX = 30_000;

/**
 * Routes this process's connections to the nodes through the current context of kubectl.
 *
 * @throws BalsaError if Kubernetes cannot be reached, which must not pass for a lost cluster
 */
export async function forwardPorts(record: ClusterRecord): Promise<void> {
  const scope = ["--namespace", `${record.namespace}`];
  const ports = new Map<string, Promise<number>>();
  const portOf = (address: string) => {
    const service = serviceOf(record, address);
    if (service === null) return null;
    // kubectl exits when the pod is replaced, and the next connection starts it again.
    const port = ports.get(service) ?? forward(scope, service, () => ports.delete(service));
    ports.set(service, port);
    return port;
  };
  setTunnel(portOf);
  // Starting kubectl takes longer than a client waits for a connection.
  const opened = await Promise.allSettled(
    possibleAddresses(record).flatMap((one) => portOf(one) ?? []),
  );
  if (opened.some(({ status }) => status === "fulfilled")) return;
  const query = ["auth", "can-i", "create", "pods", "--subresource", "portforward", ...scope];
  await promisify(execFile)("kubectl", query, { timeout: OPEN_MS_MAX }).catch((error) => {
    const reason = error.stdout
      ? "your account may not"
      : lastLine(error.stderr || messageOf(error));
    const message = `this command needs kubectl port-forward in the namespace ${record.namespace}, but: ${reason}`;
    throw new OperatorError("REFUSED", message, error);
  });
}

/** Resolves with the local port. */
function forward(scope: readonly string[], service: string, onEnd: () => void): Promise<number> {
  const options = ["--address", "127.0.0.1", "--pod-running-timeout", "1s", ...scope];
  const words = ["port-forward", `service/${service}`, ":4001", ...options];
  // Ctrl-C must not close the connection over which a command cancels its work.
  const child = spawn("sh", ["-c", KUBECTL, "sh", ...words], { detached: true });
  const timer = setTimeout(() => child.kill(), OPEN_MS_MAX);
  let errors = "";
  child.stderr.on("data", (chunk) => {
    errors = `${chunk}`;
  });
  return new Promise<number>((resolve, reject) => {
    child.stdout.on("data", (chunk) => {
      const port = /127\.0\.0\.1:(\d+)/.exec(chunk)?.[1];
      if (port !== undefined) resolve(Number(port));
    });
    once(child, "close")
      .then(() => reject(new Error(`kubectl port-forward: ${lastLine(errors)}`)), reject)
      .finally(onEnd);
  }).finally(() => clearTimeout(timer));
}

function lastLine(text: string): string {
  return `${text.trim().split("\n").at(-1)}`;
}
