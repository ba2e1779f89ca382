/** Computes a digest of one node's whole content, table by table, as of a snapshot that the caller triggers. */

import type { Client, ClientDuplexStream } from "@grpc/grpc-js";
import { BalsaError } from "../../model/errors.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { DigestRequestCodec, DigestResponseCodec } from "../../wire/generated/codecs.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { metadataFor, same } from "../../wire/status.ts";
import { openChannel } from "../connection/channel.ts";
import { openCredentials, type SecurityOptions } from "../options.ts";
import { SilenceTimer } from "./silence-timer.ts";
import type { NodeRoute } from "./survey.ts";

export interface ContentDigestOptions extends SecurityOptions, NodeRoute {
  /** Also run SQLite's check of the file. */
  readonly deep: boolean;
  /** Timeout without any message, in milliseconds; a node that reads sends progress every second. */
  readonly silenceMs: number;
}

export interface TableDigest {
  readonly name: string;
  readonly rows: number;
  /** SHA-256 of all its rows in order, hex; or why it cannot be read. */
  readonly hash: string;
}

export interface NodeContent {
  readonly node: number;
  /** It holds the effects of all log entries up to this one, and of none after it. */
  readonly index: number;
  readonly tables: readonly TableDigest[];
  /** Findings of SQLite's integrity check, if requested. */
  readonly damage: readonly string[];
}

/**
 * The promises resolve in this order; each rejects with a BalsaError if the node fails or sends nothing, or on
 * cancellation.
 */
export class ContentDigest {
  /** The node is ready to take its snapshot. */
  readonly ready: Promise<void>;
  /** Its snapshot is taken, at this index. */
  readonly opened: Promise<number>;
  readonly content: Promise<NodeContent>;
  /** Rows read so far of the current table. */
  onProgress: (table: string, rows: number) => void = () => {};
  /** A table is complete. */
  onTable: (table: string, rows: number) => void = () => {};
  readonly #client: Client;
  readonly #call: ClientDuplexStream<Buffer, Buffer>;
  readonly #options: ContentDigestOptions;
  readonly #silence: SilenceTimer;
  #isCancelled = false;

  constructor(options: ContentDigestOptions) {
    this.#options = options;
    const { endpoint, deep } = options;
    this.#client = openChannel(endpoint, openCredentials(options));
    this.#call = this.#client.makeBidiStreamRequest(
      CLUSTER_METHODS.digest.path,
      same,
      same,
      metadataFor(options.node, options.cluster),
    );
    this.#silence = new SilenceTimer(this.#call, options);
    const ready = withResolvers<void>();
    const opened = withResolvers<number>();
    const content = withResolvers<NodeContent>();
    this.ready = ready.promise;
    this.opened = opened.promise;
    this.content = content.promise;
    for (const promise of [this.ready, this.opened, this.content]) promise.catch(() => undefined);
    this.#receive(ready.resolve, opened.resolve).then(content.resolve, (error: unknown) => {
      const known = this.#isCancelled
        ? new BalsaError("CANCELLED", "the comparison was interrupted")
        : this.#silence.explain(error);
      for (const { reject } of [ready, opened, content]) reject(known);
    });
    this.#call.write(DigestRequestCodec.encode({ deep, open: false }));
  }

  /** Takes the snapshot: it contains everything acknowledged before. */
  open(): void {
    const { deep } = this.#options;
    this.#call.write(DigestRequestCodec.encode({ deep, open: true }));
  }

  /** The node stops reading. */
  cancel(): void {
    this.#isCancelled = true;
    this.#silence.stop();
    this.#call.cancel();
    this.#client.close();
  }

  async #receive(ready: () => void, opened: (index: number) => void): Promise<NodeContent> {
    const tables: TableDigest[] = [];
    const damage: string[] = [];
    let [node, at] = [0, 0];
    let isDone = false;
    try {
      for await (const message of this.#call) {
        this.#silence.restart();
        const response = DigestResponseCodec.decode(message as Buffer);
        const { kind, table: name, rows, hash } = response;
        node = response.node;
        if (kind === "ready") ready();
        else if (kind === "progress") this.onProgress(name, rows);
        else if (kind === "table") {
          tables.push({ name, rows, hash });
          this.onTable(name, rows);
        } else if (kind === "damage") damage.push(response.damage);
        else if (kind === "done") isDone = true;
        else if (kind === "opened") {
          at = response.index;
          opened(at);
        }
      }
    } finally {
      this.#silence.stop();
      this.#client.close();
    }
    if (!isDone) throw new BalsaError("PROTOCOL", "the answer is incomplete");
    return { node, index: at, tables, damage };
  }
}
