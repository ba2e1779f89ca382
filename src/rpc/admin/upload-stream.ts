/**
 * Serves Cluster.Upload: stores a file on this node, and passes it on to the other members and the
 * archive (docs/decisions/databases.md#copies).
 */

import type { ServerDuplexStream } from "@grpc/grpc-js";
import { checkDatabaseName } from "../../model/databases.ts";
import { BalsaError } from "../../model/errors.ts";
import { databaseRepairing } from "../../model/quarantine.ts";
import type { Logger } from "../../ports/environment.ts";
import type { NodeService } from "../../ports/node-service.ts";
import type { ImageRecipient, SnapshotFiles } from "../../ports/snapshot.ts";
import { withResolvers } from "../../std/with-resolvers.ts";
import { UploadRequestCodec, UploadResponseCodec } from "../../wire/generated/codecs.ts";
import type { Image, UploadRequest } from "../../wire/generated/messages.ts";
import { encodeUploadRequest, parseImageName } from "../../wire/image-codec.ts";
import { toGrpc } from "../../wire/status.ts";
import { asFailure, holdOneMessage } from "../grpc-calls.ts";
import type { NodeTls } from "../node-tls.ts";
import { ImageFile } from "../snapshot/image-file.ts";
import { ImageForwarder } from "../snapshot/image-forwarder.ts";
import { currentIndex } from "./export-stream.ts";

export type IncomingUpload = ServerDuplexStream<Buffer, Buffer>;

export interface UploadParts {
  readonly node: NodeService;
  readonly snapshots: { readonly files: SnapshotFiles | null };
  readonly archiver: { receiveImage(name: string): ImageRecipient | null } | null;
  /** The directory for uploaded files, or null if the node accepts none. */
  readonly images: string | null;
  readonly tls: NodeTls | null;
  readonly logger: Logger;
}

const FORK_PART_BYTES = 512 * 1024;
const HEARTBEAT_MS = 1_000;
const STALL_MS_MAX = 120_000;

/** Resolves when the call has ended, whether or not it succeeded. Never rejects. */
export async function serveUpload(call: IncomingUpload, parts: UploadParts): Promise<void> {
  const upload = new Upload(call, parts);
  const heartbeat = setInterval(() => upload.respond(false), HEARTBEAT_MS);
  holdOneMessage(call);
  try {
    for await (const message of call.iterator({ destroyOnReturn: false })) {
      const image = message.length === 0 ? null : await upload.take(message);
      if (image !== null) return void call.end();
    }
    throw new BalsaError("PROTOCOL", "the upload has ended before its file");
  } catch (reason) {
    clearInterval(heartbeat);
    if (!call.cancelled) call.emit("error", toGrpc(asFailure(reason)));
    await upload.abandon();
  } finally {
    clearInterval(heartbeat);
  }
}

class Upload {
  readonly #call: IncomingUpload;
  readonly #parts: UploadParts;
  readonly #recipients: ImageRecipient[] = [];
  #name = "";
  #doneBytes = 0;
  #totalBytes = 0;

  constructor(call: IncomingUpload, parts: UploadParts) {
    this.#call = call;
    this.#parts = parts;
  }

  /** Handles and acknowledges a request. @returns the image once it is complete */
  async take(message: Buffer): Promise<Image | null> {
    const request = UploadRequestCodec.decode(message);
    let image: Image | null = null;
    if (this.#name === "") image = await this.#begin(request);
    else if (request.flush === true)
      await this.#awaitAll(this.#recipients.map((one) => one.flush()));
    else if (request.bytes === undefined) await this.#write(message, request.data.length);
    else image = await this.#finish(request.bytes);
    this.respond(true, image ?? undefined);
    return image;
  }

  respond(isAcknowledged: boolean, image?: Image): void {
    const progress = { doneBytes: this.#doneBytes, totalBytes: this.#totalBytes };
    if (this.#call.cancelled) return;
    this.#call.write(UploadResponseCodec.encode({ isAcknowledged, ...progress, image }));
  }

  async abandon(): Promise<void> {
    await Promise.all(this.#recipients.map((recipient) => recipient.abandon()));
  }

  /** @returns the image if this node supplies the file */
  async #begin({
    image: name = "",
    isForwarded = false,
    from,
  }: UploadRequest): Promise<Image | null> {
    const { node, images, archiver } = this.#parts;
    if (images === null) throw new BalsaError("REFUSED", "this node accepts no files");
    if (parseImageName(name) === null)
      throw new BalsaError("INVALID_ARGUMENT", "an upload must begin with the name of its image");
    this.#name = name;
    const archive = isForwarded ? null : archiver?.receiveImage(name);
    const copy = from === undefined ? undefined : await this.#copierOf(checkDatabaseName(from));
    const file = await ImageFile.create(images, name, node.status().id, copy);
    const others = isForwarded ? [] : [new ImageForwarder(name, this.#parts), archive ?? []].flat();
    this.#recipients.push(file, ...others);
    if (copy === undefined) return null;
    this.#totalBytes = await file.size();
    const buffer = Buffer.allocUnsafe(FORK_PART_BYTES);
    while (this.#doneBytes < this.#totalBytes) {
      const data = await file.read(buffer, this.#doneBytes);
      await this.#write(
        encodeUploadRequest({ data, offsets: [this.#doneBytes] }),
        data.length,
        others,
      );
      this.respond(false);
    }
    return this.#finish(this.#totalBytes);
  }

  /** Returns a function that copies a database with all writes that have been acknowledged. */
  async #copierOf(database: string): Promise<(path: string) => Promise<void>> {
    const { files } = this.#parts.snapshots;
    if (files === null) throw new BalsaError("UNAVAILABLE", "the node is not ready or is stopping");
    await currentIndex(this.#parts.node, undefined, database);
    return async (path) => {
      if (!(await files.copyTo(database, path))) throw databaseRepairing(database);
    };
  }

  async #write(request: Buffer, bytes: number, recipients = this.#recipients): Promise<void> {
    await this.#awaitAll(recipients.map((recipient) => recipient.write(request)));
    this.#doneBytes += bytes;
  }

  async #finish(bytes: number): Promise<Image> {
    const results = await this.#awaitAll(this.#recipients.map((one) => one.finish(bytes)));
    const holders = results.flatMap((result) => result.holders ?? []);
    const unarchived = { name: this.#name, pieces: 0, sha256: "", versions: "" };
    return Object.assign(unarchived, ...results, { holders });
  }

  /** Waits for the recipients, unless the client disconnects or a disk or the archive hangs. */
  async #awaitAll<T>(steps: readonly Promise<T>[]): Promise<T[]> {
    const { promise: ended, reject } = withResolvers<never>();
    const cancel = () => reject(new BalsaError("CANCELLED", "the client has disconnected"));
    const timer = setTimeout(() => {
      const message = `the nodes or the archive have stored nothing of the file for ${STALL_MS_MAX} ms`;
      reject(new BalsaError("DEADLINE_EXCEEDED", message));
    }, STALL_MS_MAX);
    if (this.#call.cancelled) cancel();
    this.#call.once("cancelled", cancel);
    try {
      return await Promise.race([ended, Promise.all(steps)]);
    } finally {
      clearTimeout(timer);
      this.#call.off("cancelled", cancel);
    }
  }
}
