/** Stores an archive in an S3 bucket or an S3-compatible store, using the AWS SDK. */

import { createHash } from "node:crypto";
import type { Readable } from "node:stream";
import type * as Sdk from "@aws-sdk/client-s3";
import { isError, messageOf } from "../std/error-message.ts";
import { createAgents, type S3Agents } from "./s3-agents.ts";
import { isDirectoryBucket, originOf, type S3StoreOptions } from "./s3-url.ts";
import {
  type FolderPage,
  type ListOptions,
  ObjectMissing,
  type ObjectStore,
  type StoredObject,
  StoreUnavailable,
} from "./store.ts";

/**
 * Timeout for a request, including fetching credentials and all retries. Objects are at most a few
 * MiB.
 */
const REQUEST_MS_MAX = 120_000;
/** These take about a second. Long tasks wait for longer outages through `RetryingStore`. */
const ATTEMPTS_MAX = 4;
/** Timeouts for connecting and for an idle socket, per attempt. */
const TIMEOUTS = { connectionTimeout: 10_000, socketTimeout: 30_000 };
/** Without a logger, the SDK prints to the console and corrupts the node's JSON log. */
const SILENT = { debug() {}, info() {}, warn() {}, error() {} };
const NO_VERSION_WARNING = "AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED";

/** The codes of TLS errors that are due to an unknown CA. */
const UNTRUSTED = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)/;

/** The codes of failures without a response that no retry can fix. */
const MISCONFIGURED = /CERT|SELF_SIGNED|UNABLE_TO_|^EPROTO$|^ERR_SSL_WRONG_VERSION/;

/** The storage classes in which an object may have to be restored before it can be read. */
const COLD_CLASS = /^(GLACIER|DEEP_ARCHIVE|INTELLIGENT_TIERING|(DEEP_?)?(COLD)?_?ARCHIVE|COLD)$/i;
/** Intelligent-Tiering never archives a smaller object. */
const TIERED_BYTES_MIN = 128 * 1024;
/** Every listing has one of these. */
const LISTING_FIELDS = [
  "Name",
  "IsTruncated",
  "KeyCount",
  "Contents",
  "CommonPrefixes",
  "NextContinuationToken",
] as const;
/** The client errors that a retry can fix. */
const TRANSIENT_CODES =
  /^(RequestTimeout|IncompleteBody|OperationAborted|ConditionalRequestConflict)$/;
const PROBES_IN_FLIGHT = 16;
/** How long it is remembered whether an object is cold. */
const PROBE_MS = 3_600_000;

const VIRTUAL_HOSTED = "add &addressing=virtual to the URL";
const NO_CREDENTIALS =
  "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, give this machine an IAM role, " +
  "or check the profile (AWS_PROFILE) in ~/.aws/credentials. " +
  "A command can also use the folder of balsa init, with --context";

/** Advice for the operator, by S3 error code. */
const ADVICE: { readonly [code: string]: string } = {
  AccessDenied:
    "allow s3:PutObject, s3:GetObject, s3:ListBucket and s3:DeleteObject for these credentials",
  BadDigest: "the upload was corrupted in transit; check the network",
  ExpiredToken: "renew the credentials",
  InvalidAccessKeyId: "check the access key, and the endpoint in the URL",
  InvalidObjectState: "the object is in cold storage: restore it there first",
  NoSuchBucket: "create the bucket, or correct the URL",
  PathStyleDomainForbidden: VIRTUAL_HOSTED,
  QuotaExceeded: "the bucket is full: raise its quota",
  RequestTimeTooSkewed: "correct this machine's clock",
  SecondLevelDomainForbidden: VIRTUAL_HOSTED,
  SignatureDoesNotMatch: "the secret key is wrong",
  VirtualHostDomainRequired: VIRTUAL_HOSTED,
};

/**
 * A function that returns credentials, such as an AWS SDK credential provider. It is called again
 * five minutes before `expiration` and after the store has rejected a request.
 */
export type ArchiveCredentials = () => Promise<ProvidedCredentials>;

export interface ProvidedCredentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  readonly expiration?: Date;
}

type Send<T> = (
  sdk: typeof Sdk,
  client: Sdk.S3Client,
  options: { abortSignal: AbortSignal },
) => Promise<T>;

export class S3Store implements ObjectStore {
  readonly name: string;
  readonly #options: S3StoreOptions;
  readonly #credentials: ArchiveCredentials | undefined;
  /**
   * Loading the SDK blocks the thread, so it is loaded before the node starts. It is never loaded
   * unless a bucket is used.
   */
  readonly #sdk = import("@aws-sdk/client-s3");
  readonly #agents: Promise<S3Agents>;
  #client: Sdk.S3Client | null = null;
  /** The first client's request handler. Later clients reuse it to keep its connections. */
  #http: Sdk.S3Client["config"]["requestHandler"] | null = null;
  /** Whether the store is known to list its keys out of order. */
  #isUnordered: boolean;
  /** Whether objects are cold, by storage class and key. */
  #probes = { sinceMs: 0, results: new Map<string, boolean>() };

  /** @param credentials defaults to the SDK's provider chain */
  constructor(options: S3StoreOptions, credentials?: ArchiveCredentials) {
    this.#options = options;
    this.#credentials = credentials;
    this.name = `s3://${options.bucket}/${options.prefix}`.replace(/\/$/, "");
    this.#isUnordered = isDirectoryBucket(options.bucket);
    this.#agents = createAgents(originOf(options));
    // If either fails, every request reports the error.
    Promise.all([this.#sdk, this.#agents]).catch(() => {});
  }

  async put(key: string, content: Uint8Array): Promise<string> {
    // Every S3-compatible store supports MD5, unlike the SDK's default checksum.
    const md5 = createHash("md5").update(content).digest("base64");
    const input = { ...this.#objectOf(key), Body: content, ContentMD5: md5 };
    const { ETag = "" } = await this.#request((sdk, client, options) =>
      client.send(new sdk.PutObjectCommand(input), options),
    );
    return ETag.replaceAll('"', "");
  }

  async get(key: string): Promise<Buffer> {
    const content = await this.#get(key);
    // One empty response must not make an intact object count as damaged.
    return content.length === 0 ? this.#get(key) : content;
  }

  async #get(key: string): Promise<Buffer> {
    const content = await this.#request(async (sdk, client, options) => {
      const command = new sdk.GetObjectCommand(this.#objectOf(key));
      let bytes: Uint8Array = new Uint8Array(0);
      // Read the body inside the SDK's retry loop, so that an interrupted download is retried too.
      command.middlewareStack.add(
        (next) => async (input) => {
          const result = await next(input);
          bytes = (await result.output.Body?.transformToByteArray()) ?? bytes;
          return result;
        },
        { step: "finalizeRequest", priority: "low" },
      );
      await client.send(command, options);
      return bytes;
    }).catch((error: RequestError) => this.#requireMissing(key, error));
    if (content === null) throw new ObjectMissing(key);
    return Buffer.from(content.buffer, content.byteOffset, content.length);
  }

  async remove(key: string): Promise<void> {
    const input = this.#objectOf(key);
    await this.#request((sdk, client, options) =>
      client.send(new sdk.DeleteObjectCommand(input), options),
    ).catch((error: RequestError) => this.#requireMissing(key, error));
  }

  /**
   * Rethrows a request's error unless it is due to a missing object. Google answers NoSuchKey to a
   * deletion too, and Ceph answers AccessDenied if the credentials may list only a prefix.
   */
  async #requireMissing(key: string, error: RequestError): Promise<null> {
    if (error.code === "NoSuchKey") return null;
    if (error.code !== "AccessDenied") throw error;
    const { Key } = this.#objectOf(key);
    try {
      for await (const { Contents = [] } of this.#pages({ Prefix: Key }))
        if (Contents.some((object) => object.Key === Key)) throw error;
    } catch (listingError) {
      throw listingError instanceof StoreUnavailable ? listingError : error;
    }
    return null;
  }

  /**
   * Does nothing: there are no multipart uploads, so an interrupted request leaves nothing behind.
   */
  async removeLeftovers(): Promise<void> {}

  async *list(prefix: string, after = "", options: ListOptions = {}): AsyncGenerator<StoredObject> {
    const root = this.#options.prefix;
    const objectsOf = ({ Contents = [] }: Page) =>
      Contents.map((object) => ({ ...object, Key: object.Key ?? "" }));
    for await (const { items } of this.#sorted({ Prefix: root + prefix }, after, objectsOf)) {
      for (let at = 0; at < items.length; at += PROBES_IN_FLIGHT) {
        const some = items.slice(at, at + PROBES_IN_FLIGHT);
        const cold = options.findsCold ? await Promise.all(some.map((it) => this.#isCold(it))) : [];
        yield* some.map(({ Key, Size = 0, ETag = "", LastModified }, position): StoredObject => {
          const [key, version] = [Key.slice(root.length), ETag.replaceAll('"', "")];
          const object = { key, version, storedMs: LastModified?.getTime() };
          return cold[position]
            ? { ...object, bytes: 0, isCold: true }
            : { ...object, bytes: Size };
        });
      }
    }
  }

  async folders(): Promise<string[]> {
    const names: string[] = [];
    for await (const page of this.#folderPages("", "")) names.push(...page.names);
    return names;
  }

  async subfolders(prefix: string, after: string): Promise<FolderPage> {
    for await (const page of this.#folderPages(prefix, after))
      if (page.names.length > 0) return page;
    return { names: [], isTruncated: false };
  }

  async *#folderPages(prefix: string, after: string): AsyncGenerator<FolderPage> {
    const query = { Prefix: this.#options.prefix + prefix, Delimiter: "/" };
    const foldersOf = ({ CommonPrefixes = [] }: Page) =>
      CommonPrefixes.map(({ Prefix = "" }) => ({ Key: Prefix }));
    const start = after === "" ? "" : prefix + after;
    for await (const { items, isTruncated } of this.#sorted(query, start, foldersOf)) {
      const names = items.map(({ Key }) => Key.slice(query.Prefix.length, -1));
      yield { names: names.filter((name) => name > after), isTruncated };
    }
  }

  /**
   * Yields the items after a key in order: page by page, or all at once if the store does not sort
   * them.
   */
  async *#sorted<Item extends { readonly Key: string }>(
    query: Partial<Sdk.ListObjectsV2Request>,
    after: string,
    itemsOf: (page: Page) => Item[],
  ): AsyncGenerator<{ readonly items: Item[]; readonly isTruncated: boolean }> {
    const start = after === "" ? "" : this.#options.prefix + after;
    const from =
      after === "" || isDirectoryBucket(this.#options.bucket) ? {} : { StartAfter: start };
    let collected: Item[] | null = this.#isUnordered ? [] : null;
    let last = "";
    for await (const page of this.#pages({ ...query, ...from })) {
      // Some stores ignore StartAfter.
      const items = itemsOf(page).filter(({ Key }) => Key > start);
      if (collected === null && !isSorted([last, ...items.map(({ Key }) => Key)])) {
        this.#isUnordered = true;
        if (last !== "")
          throw new Error(
            `${this.name} sorts the keys of each page, but not the pages of a listing`,
          );
        collected = [];
      }
      last = items.at(-1)?.Key ?? last;
      if (collected === null) yield { items, isTruncated: page.IsTruncated === true };
      else collected.push(...items);
    }
    const items = collected?.sort((one, other) => compareKeys(one.Key, other.Key));
    if (items !== undefined) yield { items, isTruncated: false };
  }

  async *#pages(query: Partial<Sdk.ListObjectsV2Request>): AsyncGenerator<Page> {
    for (let token: string | undefined; ; ) {
      const input = { ...query, Bucket: this.#options.bucket, ContinuationToken: token };
      const page = await this.#request((sdk, client, options) =>
        client.send(new sdk.ListObjectsV2Command(input), options),
      );
      const next = page.NextContinuationToken;
      // The SDK takes an empty body for an empty listing.
      if (LISTING_FIELDS.every((field) => page[field] === undefined))
        throw new StoreUnavailable(`${this.name} returned an empty response; try again later`);
      // A new token counts even without IsTruncated, because stopping early would lose writes.
      const hasMore = Boolean(next) && next !== token;
      if (page.IsTruncated === true && !hasMore) {
        throw new Error(
          `${this.name} returned an incomplete listing: the store must support ListObjectsV2`,
        );
      }
      yield { ...page, IsTruncated: hasMore };
      if (!hasMore) return;
      token = next;
    }
  }

  /**
   * Whether a listed object is in cold storage. Its class alone does not show that: it may have
   * been restored, and some stores serve every class at once.
   */
  async #isCold({ Key, StorageClass, Size = 0 }: Sdk._Object): Promise<boolean> {
    const isTiered = StorageClass === "INTELLIGENT_TIERING";
    if (!COLD_CLASS.test(StorageClass ?? "") || (isTiered && Size < TIERED_BYTES_MIN)) return false;
    if (Math.abs(Date.now() - this.#probes.sinceMs) >= PROBE_MS)
      this.#probes = { sinceMs: Date.now(), results: new Map() };
    const [{ results }, id] = [this.#probes, `${StorageClass} ${Key}`];
    const input = { Bucket: this.#options.bucket, Key };
    const probe: Send<boolean> = async (sdk, client, options) => {
      // A download would move the object back to the most expensive tier.
      if (isTiered) {
        const head = await client.send(new sdk.HeadObjectCommand(input), options);
        return head.ArchiveStatus !== undefined;
      }
      const command = new sdk.GetObjectCommand({ ...input, Range: "bytes=0-0" });
      await (await client.send(command, options)).Body?.transformToByteArray();
      return false;
    };
    const isCold =
      results.get(id) ??
      (await this.#request(probe).catch((error: RequestError) => {
        if (error.code === "InvalidObjectState") return true;
        // The object is empty, or has been removed since the listing.
        if (/^(InvalidRange|NoSuchKey|NotFound)$/.test(error.code)) return false;
        throw error;
      }));
    results.set(id, isCold);
    return isCold;
  }

  #objectOf(key: string): { readonly Bucket: string; readonly Key: string } {
    return { Bucket: this.#options.bucket, Key: this.#options.prefix + key };
  }

  async #request<T>(send: Send<T>): Promise<T> {
    const [sdk, agents] = await Promise.all([this.#sdk, this.#agents]);
    const client = this.#client ?? this.#connect(sdk, agents);
    const controller = new AbortController();
    let timer: NodeJS.Timeout | undefined;
    // The abort signal alone would not interrupt the wait for credentials.
    const timeout = new Promise<never>((_resolve, reject) => {
      timer = setTimeout(() => {
        reject(new Error(`no response or no credentials within ${REQUEST_MS_MAX / 1_000} s`));
        controller.abort();
      }, REQUEST_MS_MAX);
    });
    try {
      return await Promise.race([timeout, send(sdk, client, { abortSignal: controller.signal })]);
    } catch (error) {
      const { name: code = "" } = error as SdkError;
      // A client caches its credentials. Discard it so that rotated keys take effect without a
      // restart. During an outage, their source may be unreachable too.
      const keepsClient = isTransient(error) || /^(NoSuchKey|InvalidObjectState)$/.test(code);
      if (this.#client === client && !keepsClient) this.#client = null;
      const Failure = isTransient(error) ? StoreUnavailable : Error;
      throw Object.assign(new Failure(this.#explain(error, agents)), { code });
    } finally {
      clearTimeout(timer);
    }
  }

  #connect(sdk: typeof Sdk, { httpAgent, httpsAgent }: S3Agents): Sdk.S3Client {
    const { region, endpoint, addressing } = this.#options;
    const provider = this.#credentials;
    const config = {
      region,
      ...(endpoint === null ? {} : { endpoint }),
      forcePathStyle: addressing === "path",
      ...(provider === undefined ? {} : { credentials: () => callProvider(provider) }),
      ignoreCache: true,
      maxAttempts: ATTEMPTS_MAX,
      requestHandler: this.#http ?? { ...TIMEOUTS, httpAgent, httpsAgent },
      requestChecksumCalculation: "WHEN_REQUIRED",
      // The archive validates objects itself, because it must distinguish damage from a failed
      // request.
      responseChecksumValidation: "WHEN_REQUIRED",
      logger: SILENT,
    } as const;
    const before = process.env[NO_VERSION_WARNING];
    process.env[NO_VERSION_WARNING] = "true";
    try {
      this.#client = new sdk.S3Client(config);
    } finally {
      if (before === undefined) delete process.env[NO_VERSION_WARNING];
      else process.env[NO_VERSION_WARNING] = before;
    }
    this.#client.middlewareStack.add(refuseWebPages, { step: "deserialize", priority: "low" });
    this.#http = this.#client.config.requestHandler;
    return this.#client;
  }

  /**
   * Describes a failed request. Never quotes a server's or a provider's message, which may contain
   * parts of the credentials.
   */
  #explain(error: unknown, { proxy }: S3Agents): string {
    if (error instanceof ExplainedError) return error.message;
    const { name = "", code, $response: response } = error as SdkError;
    if (name.endsWith("ProviderError"))
      return `no credentials for the archive ${this.name}: ${NO_CREDENTIALS}`;
    const store = proxy === null ? this.name : `${this.name} (through the proxy ${proxy})`;
    if (response === undefined) {
      const advice = UNTRUSTED.test(code ?? "")
        ? "if the store has a private CA, set AWS_CA_BUNDLE to its PEM file"
        : "check the network, and the region and endpoint in the URL";
      return `${store} cannot be reached: ${messageOf(error) || code}; ${advice}`;
    }
    const { statusCode: status, headers } = response;
    if (status === 407) return `${store} cannot be reached: check the proxy's user and password`;
    const reason = /^(Unknown|Error$)/.test(name) ? `status ${status}` : name;
    const advice =
      status === 301 || name === "AuthorizationHeaderMalformed"
        ? `add ?region=${headers["x-amz-bucket-region"] ?? "…"} to the URL`
        : isTransient(error)
          ? "the store is overloaded or failing; try again later"
          : status === 507
            ? "the store is full"
            : (ADVICE[name] ?? "check the URL and the store's log");
    return `${store} rejected the request: ${reason}; ${advice}`;
  }
}

type Page = Sdk.ListObjectsV2Output;

/** A failed request. `code` is the store's error code, such as InvalidObjectState. */
type RequestError = Error & { readonly code: string };

/** Compares keys as S3 does, by their bytes. */
function compareKeys(one: string, other: string): number {
  return Buffer.compare(Buffer.from(one), Buffer.from(other));
}

function isSorted(keys: readonly string[]): boolean {
  return keys.every((key, at) => compareKeys(keys[at - 1] ?? "", key) <= 0);
}

/** Whether the SDK's error shows an outage of the store or the network. */
function isTransient(error: unknown): boolean {
  const { name = "", code, $response: response } = error as SdkError;
  if (error instanceof ExplainedError || name.endsWith("ProviderError")) return false;
  if (response === undefined)
    return name === "TimeoutError" || (code !== undefined && !MISCONFIGURED.test(code));
  const status = response.statusCode;
  // The body broke off, or is invalid.
  if (status < 300) return true;
  // 501 is an unsupported request, and 507 a full disk.
  if (status >= 500) return status !== 501 && status !== 507;
  return status === 408 || status === 429 || TRANSIENT_CODES.test(name);
}

interface SdkError {
  readonly name?: string;
  readonly code?: string;
  /** Absent if no response was received. */
  readonly $response?: HttpResponse;
}

interface HttpResponse {
  readonly statusCode: number;
  readonly headers: Record<string, string>;
}

/** An error whose message is already suitable for the user. */
class ExplainedError extends Error {}

/**
 * Middleware that rejects HTML responses, such as a store's web console. The SDK would treat them
 * as an object or an empty listing.
 */
const refuseWebPages =
  <I, R extends { response: unknown }>(next: (input: I) => Promise<R>) =>
  async (input: I) => {
    const result = await next(input);
    const { statusCode, headers, body } = result.response as HttpResponse & { body: Readable };
    if (statusCode >= 300 || !headers["content-type"]?.startsWith("text/html")) return result;
    body.destroy();
    throw new ExplainedError(
      "the archive's endpoint returned a web page; use the address of its S3 API",
    );
  };

async function callProvider(provider: ArchiveCredentials): Promise<ProvidedCredentials> {
  try {
    return checkCredentials(await provider());
  } catch (error) {
    const name = isError(error) ? error.name : typeof error;
    throw new ExplainedError(`the archive's credentials function failed with ${name}`);
  }
}

/**
 * Copies only the known fields, so that the result can be sent to another thread.
 * @throws TypeError if either key is missing
 */
export function checkCredentials(given: ProvidedCredentials): ProvidedCredentials {
  const { accessKeyId, secretAccessKey, sessionToken, expiration } = given;
  const hasKeys = [accessKeyId, secretAccessKey].every((key) => typeof key === "string" && key);
  if (!hasKeys) throw new TypeError("accessKeyId and secretAccessKey must be strings");
  return {
    accessKeyId,
    secretAccessKey,
    ...(sessionToken ? { sessionToken } : {}),
    ...(expiration ? { expiration } : {}),
  };
}
