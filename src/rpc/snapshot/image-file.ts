/** Writes an uploaded file to this node's disk. It gets its name only once it is complete. */

import { type FileHandle, mkdir, open, rename, rm, statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { BalsaError } from "../../model/errors.ts";
import type { ImageRecipient } from "../../ports/snapshot.ts";
import type { NodeId } from "../../raft/entry.ts";
import { messageOf } from "../../std/error-message.ts";
import { PRIVATE_DIRECTORY, PRIVATE_FILE, syncPath, writeFully } from "../../std/files.ts";
import { UploadRequestCodec } from "../../wire/generated/codecs.ts";
import type { Image } from "../../wire/generated/messages.ts";
import { rangesOf } from "../../wire/image-codec.ts";

/** The file is synced in steps, because one large sync would delay those of the log. */
const UNSYNCED_BYTES_MAX = 16 * 1024 * 1024;
/** The space that an upload leaves for the log and the databases. */
const RESERVE_BYTES = 64 * 1024 * 1024;

export class ImageFile implements ImageRecipient {
  readonly #file: FileHandle;
  readonly #path: string;
  readonly #node: NodeId;
  #unsyncedBytes = 0;

  private constructor(file: FileHandle, path: string, node: NodeId) {
    this.#file = file;
    this.#path = path;
    this.#node = node;
  }

  /**
   * The writer deletes the file if it is never published.
   * @param node this node's id
   * @param fill creates the file with its whole content, which makes `write` unnecessary
   */
  static create(
    dir: string,
    name: string,
    node: NodeId,
    fill?: (path: string) => Promise<void>,
  ): Promise<ImageFile> {
    return onDisk(node, async () => {
      // A missing data directory is never recreated.
      await mkdir(dir, PRIVATE_DIRECTORY).catch((error) => {
        if (error.code !== "EEXIST") throw error;
      });
      const path = join(dir, name);
      await fill?.(`${path}-part`);
      return new ImageFile(
        await open(`${path}-part`, fill ? "r+" : "wx", PRIVATE_FILE),
        path,
        node,
      );
    });
  }

  async size(): Promise<number> {
    return (await this.#file.stat()).size;
  }

  /** @returns the part of `buffer` that has been filled */
  read(buffer: Buffer, offset: number): Promise<Buffer> {
    return onDisk(this.#node, async () => {
      const { bytesRead } = await this.#file.read(buffer, 0, buffer.length, offset);
      if (bytesRead === 0) throw new Error("it is truncated");
      return buffer.subarray(0, bytesRead);
    });
  }

  write(request: Uint8Array): Promise<void> {
    return onDisk(this.#node, async () => {
      if (this.#unsyncedBytes === 0) await this.#requireSpace();
      const part = UploadRequestCodec.decode(request);
      for (const [offset, data] of rangesOf(part)) await writeFully(this.#file, data, offset);
      this.#unsyncedBytes += part.data.length;
      if (this.#unsyncedBytes >= UNSYNCED_BYTES_MAX) await this.flush();
    });
  }

  flush(): Promise<void> {
    this.#unsyncedBytes = 0;
    return onDisk(this.#node, () => this.#file.datasync());
  }

  finish(bytes: number): Promise<Partial<Image>> {
    return onDisk(this.#node, async () => {
      if ((await this.size()) < bytes)
        throw new BalsaError("PROTOCOL", "the uploaded file is incomplete");
      await this.#file.truncate(bytes);
      await this.#file.sync();
      await this.#file.close();
      await rename(`${this.#path}-part`, this.#path);
      const dir = dirname(this.#path);
      for (const each of [dir, dirname(dir)]) await syncPath(each);
      return { holders: [this.#node] };
    });
  }

  async abandon(): Promise<void> {
    await this.#file.close().catch(() => {});
    await rm(`${this.#path}-part`, { force: true }).catch(() => {});
  }

  async #requireSpace(): Promise<void> {
    const { bavail, bsize } = await statfs(dirname(this.#path));
    if (bavail * bsize < RESERVE_BYTES + UNSYNCED_BYTES_MAX) throw noSpace(this.#node);
  }
}

/** Turns the errors of the file system into those of a request. */
async function onDisk<T>(node: NodeId, step: () => Promise<T>): Promise<T> {
  try {
    return await step();
  } catch (error) {
    if (error instanceof BalsaError) throw error;
    if (/^(ENOSPC|EDQUOT)$/.test((error as NodeJS.ErrnoException).code ?? "")) throw noSpace(node);
    throw new BalsaError("UNAVAILABLE", `node ${node} cannot store the file: ${messageOf(error)}`);
  }
}

function noSpace(node: NodeId): BalsaError {
  const message = `node ${node} has no space for the file: free up space or enlarge its disk`;
  return new BalsaError("NO_SPACE", message);
}
