/**
 * Passes an uploaded file on to the other members, for as long as a majority receives it. A member
 * that fails or is far slower than that majority is left out, and later fetches the database.
 */

import { UploadCall } from "../../client/connection/upload-call.ts";
import { BalsaError } from "../../model/errors.ts";
import type { Logger } from "../../ports/environment.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { ImageRecipient } from "../../ports/snapshot.ts";
import type { NodeId } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import type { Image } from "../../wire/generated/messages.ts";
import { encodeUploadRequest } from "../../wire/image-codec.ts";
import type { NodeTls } from "../node-tls.ts";

export interface ImageForwarderParts {
  readonly node: Pick<NodeService, "status">;
  readonly tls: NodeTls | null;
  readonly logger: Logger;
}

const SILENCE_MS = 10_000;
/**
 * A majority waits for the other members for this long, plus this share of the upload's time.
 * Fetching the database later costs a node several times as much.
 */
const GRACE_MS = 3_000;
const WAITING_SHARE_MAX = 2 / 3;
const CHECK_MS = 50;

export class ImageForwarder implements ImageRecipient {
  readonly #logger: Logger;
  readonly #own: NodeId;
  readonly #voters: readonly NodeId[];
  readonly #calls = new Map<NodeId, UploadCall>();
  readonly #beganMs = performance.now();
  /** How long a majority has waited for the other members. */
  #waitedMs = 0;
  #lastError: unknown = "they are not connected";

  constructor(name: string, { node, tls, logger }: ImageForwarderParts) {
    const { id: own, members, clusterId: cluster } = node.status();
    this.#logger = logger;
    this.#own = own;
    this.#voters = members.filter(({ role }) => role !== "learner").map(({ id }) => id);
    for (const { id, address: endpoint, connected } of members) {
      if (id === own || endpoint === undefined || !connected) continue;
      const credentials = tls?.credentialsFor(endpoint) ?? null;
      const call = new UploadCall({
        endpoint,
        node: id,
        cluster,
        tls: credentials,
        silenceMs: SILENCE_MS,
      });
      // The first part reports a failure.
      call.send(encodeUploadRequest({ image: name, isForwarded: true })).catch(() => {});
      this.#calls.set(id, call);
    }
  }

  write(request: Uint8Array): Promise<void> {
    return this.#onAll((call) => call.send(request));
  }

  flush(): Promise<void> {
    return this.#onAll((call) => call.request({ flush: true }));
  }

  async finish(bytes: number): Promise<Partial<Image>> {
    await this.#onAll((call) => call.request({ bytes }));
    const holders = [...this.#calls.keys()];
    await this.abandon();
    return { holders };
  }

  async abandon(): Promise<void> {
    const calls = [...this.#calls.values()];
    this.#calls.clear();
    for (const call of calls) call.close();
  }

  /** @throws BalsaError unless a majority has completed the step */
  async #onAll(step: (call: UploadCall) => Promise<unknown>): Promise<void> {
    const timer = setInterval(() => this.#checkWaiting(), CHECK_MS);
    await Promise.all(
      [...this.#calls].map(([id, call]) => step(call).catch((error) => this.#leaveOut(id, error))),
    );
    clearInterval(timer);
    if (this.#isMajority([...this.#calls.keys()])) return;
    if (this.#lastError instanceof BalsaError && this.#lastError.code === "NO_SPACE")
      throw this.#lastError;
    const why = messageOf(this.#lastError);
    throw new BalsaError("UNAVAILABLE", `a majority of the nodes cannot receive the file: ${why}`);
  }

  /** Gives up on the other members if a majority has had nothing to do for most of the time. */
  #checkWaiting(): void {
    const idle = [...this.#calls].flatMap(([id, call]) => (call.isIdle ? [id] : []));
    if (!this.#isMajority(idle)) return;
    this.#waitedMs += CHECK_MS;
    if (this.#waitedMs < GRACE_MS + WAITING_SHARE_MAX * (performance.now() - this.#beganMs)) return;
    this.#waitedMs = 0;
    const slow = new BalsaError("UNAVAILABLE", "it is much slower than the majority");
    for (const call of this.#calls.values()) if (!call.isIdle) call.close(slow);
  }

  /** Whether this node and the given ones are a majority. */
  #isMajority(others: readonly NodeId[]): boolean {
    const counted = this.#voters.filter((id) => id === this.#own || others.includes(id));
    return counted.length > this.#voters.length / 2;
  }

  #leaveOut(id: NodeId, error: unknown): void {
    if (!this.#calls.delete(id)) return;
    this.#lastError = error;
    this.#logger.warn(
      { to: id, reason: messageOf(error) },
      "a node has not received a copied database",
    );
  }
}
