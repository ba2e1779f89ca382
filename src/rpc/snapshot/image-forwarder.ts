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
import { withResolvers } from "../../std/with-resolvers.ts";
import type { Image, UploadRequest } from "../../wire/generated/messages.ts";
import { encodeUploadRequest } from "../../wire/image-codec.ts";
import type { NodeTls } from "../node-tls.ts";

export interface ImageForwarderParts {
  readonly node: Pick<NodeService, "status">;
  readonly tls: NodeTls | null;
  readonly logger: Logger;
}

const SILENCE_MS = 10_000;
/** The majority waits for the other members for this long, plus as long as it takes itself. */
const GRACE_MS = 3_000;

export class ImageForwarder implements ImageRecipient {
  readonly #logger: Logger;
  readonly #own: NodeId;
  readonly #voters: readonly NodeId[];
  readonly #calls = new Map<NodeId, UploadCall>();
  /** How much longer the majority would wait for the other members. */
  #graceMs = GRACE_MS;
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

  write(_part: UploadRequest, encoded: Uint8Array): Promise<void> {
    return this.#onAll((call) => call.send(encoded));
  }

  async finish(bytes: number): Promise<Partial<Image>> {
    await this.#onAll(async (call) => {
      await call.send(encodeUploadRequest({ bytes }));
      await call.flush();
    });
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
  async #onAll(step: (call: UploadCall) => Promise<void>): Promise<void> {
    const beganMs = performance.now();
    const done = new Set([this.#own]);
    const hasMajority = () =>
      this.#voters.filter((id) => done.has(id)).length > this.#voters.length / 2;
    const majority = withResolvers<void>();
    const run = async ([id, call]: [NodeId, UploadCall]) => {
      await step(call).then(
        () => done.add(id),
        (error) => this.#leaveOut(id, error),
      );
      if (hasMajority()) majority.resolve();
    };
    if (hasMajority()) majority.resolve();
    const all = Promise.all([...this.#calls].map(run));
    await Promise.race([all, majority.promise]);
    if (!hasMajority()) {
      if (this.#lastError instanceof BalsaError && this.#lastError.code === "NO_SPACE")
        throw this.#lastError;
      const why = messageOf(this.#lastError);
      throw new BalsaError(
        "UNAVAILABLE",
        `a majority of the nodes cannot receive the file: ${why}`,
      );
    }
    const reachedMs = performance.now();
    this.#graceMs += reachedMs - beganMs;
    const timer = setTimeout(
      () => {
        const slow = new BalsaError("UNAVAILABLE", "it is much slower than the majority");
        for (const [id, call] of this.#calls) if (!done.has(id)) call.close(slow);
      },
      Math.max(this.#graceMs, 0),
    );
    const { size } = this.#calls;
    await all;
    clearTimeout(timer);
    this.#graceMs =
      this.#calls.size < size ? GRACE_MS : this.#graceMs - (performance.now() - reachedMs);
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
