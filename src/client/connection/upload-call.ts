/** The sending end of Cluster.Upload, in a client or in a node that forwards the file. */

import type { Client, ClientDuplexStream } from "@grpc/grpc-js";
import { BalsaError, toError } from "../../model/errors.ts";
import { clearTimeout, setTimeout } from "../../std/timers.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import type { ChannelTls } from "../../tls/credentials.ts";
import { UploadResponseCodec } from "../../wire/generated/codecs.ts";
import type { UploadRequest, UploadResponse } from "../../wire/generated/messages.ts";
import { CLUSTER_METHODS } from "../../wire/generated/methods.ts";
import { encodeUploadRequest } from "../../wire/image-codec.ts";
import { fromGrpc, isServiceError, metadataFor, same } from "../../wire/status.ts";
import { openChannel, STREAM_OPTIONS } from "./channel.ts";

export interface UploadCallOptions {
  readonly endpoint: string;
  readonly node: number;
  readonly cluster: string | undefined;
  readonly tls: ChannelTls | null;
  /** The call fails if the node, which reports every second, sends nothing for this long. */
  readonly silenceMs: number;
  onResponse?(response: UploadResponse): void;
}

/** The most bytes that have been sent, but not acknowledged. */
const WINDOW_BYTES = 4 * 1024 * 1024;

export class UploadCall {
  readonly #channel: Client;
  readonly #call: ClientDuplexStream<Uint8Array, Buffer>;
  readonly #silence: NodeJS.Timeout;
  /** The sizes of the requests that have not been acknowledged, oldest first. */
  readonly #pending: number[] = [];
  /** Resolves with the next acknowledgment or failure. */
  #changed = withResolvers<void>();
  #last: UploadResponse | null = null;
  #failure: { readonly error: unknown } | null = null;

  constructor({ endpoint, node, cluster, tls, silenceMs, onResponse }: UploadCallOptions) {
    const { path } = CLUSTER_METHODS.upload;
    this.#channel = openChannel(endpoint, tls, STREAM_OPTIONS);
    const encode = (request: Uint8Array) => same(request as Buffer);
    this.#call = this.#channel.makeBidiStreamRequest(
      path,
      encode,
      same,
      metadataFor(node, cluster),
    );
    const lost = (why: string) => this.close(new BalsaError("UNAVAILABLE", `${endpoint} ${why}`));
    this.#silence = setTimeout(() => lost(`has sent nothing for ${silenceMs} ms`), silenceMs);
    this.#call.on("error", (error) =>
      this.close(isServiceError(error) ? toError(fromGrpc(error, "not-applied")) : error),
    );
    this.#call.on("data", (message: Buffer) => {
      if (this.#failure !== null) return;
      this.#silence.refresh();
      try {
        const response = UploadResponseCodec.decode(message);
        onResponse?.(response);
        if (!response.isAcknowledged) return;
        this.#last = response;
        this.#pending.shift();
        this.#notify();
      } catch (error) {
        this.close(error);
      }
    });
  }

  /** Whether all requests have been acknowledged. */
  get isIdle(): boolean {
    return this.#pending.length === 0;
  }

  /** Sends an encoded balsa.v1.UploadRequest, and resolves when there is room for another. */
  async send(request: Uint8Array): Promise<void> {
    if (this.#failure === null) this.#call.write(request);
    this.#pending.push(request.length);
    await this.#awaitPending(WINDOW_BYTES);
  }

  /** Sends a request, and returns its acknowledgment. */
  async request(fields: Partial<UploadRequest>): Promise<UploadResponse | null> {
    await this.send(encodeUploadRequest(fields));
    await this.#awaitPending(0);
    return this.#last;
  }

  /** Ends the call. The node abandons an incomplete file, and waiting methods throw. */
  close(error: unknown = new BalsaError("CANCELLED", "the upload was interrupted")): void {
    if (this.#failure !== null) return;
    this.#failure = { error };
    clearTimeout(this.#silence);
    this.#call.cancel();
    this.#channel.close();
    this.#notify();
  }

  async #awaitPending(bytesMax: number): Promise<void> {
    while (this.#pending.length > 0) {
      if (this.#failure !== null) throw this.#failure.error;
      if (this.#pending.reduce((sum, bytes) => sum + bytes) <= bytesMax) return;
      await this.#changed.promise;
    }
  }

  #notify(): void {
    this.#changed.resolve();
    this.#changed = withResolvers();
  }
}
