/** Stores an archive in an S3 bucket or an S3-compatible store, using the AWS SDK. */

import { createHash } from "node:crypto";
import type { Readable } from "node:stream";
import type * as Sdk from "@aws-sdk/client-s3";
import { BalsaError } from "../model/errors.ts";
import { isError, messageOf } from "../std/error-message.ts";
import { createAgents, type S3Agents } from "./s3-agents.ts";
import { ObjectMissing, type ObjectStore, type StoredObject } from "./store.ts";

/**
 * Timeout for a request, including fetching credentials and all retries. Objects are at most a few
 * MiB.
 */
const REQUEST_MS_MAX = 120_000;
const ATTEMPTS_MAX = 4;
/** Timeouts for connecting and for an idle socket, per attempt. */
const TIMEOUTS = { connectionTimeout: 10_000, socketTimeout: 30_000 };
/** Without a logger, the SDK prints to the console and corrupts the node's JSON log. */
const SILENT = { debug() {}, info() {}, warn() {}, error() {} };
const NO_VERSION_WARNING = "AWS_SDK_JS_NODE_VERSION_SUPPORT_WARNING_DISABLED";

/** The codes of TLS errors that are due to an unknown CA. */
const UNTRUSTED = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY_LEAF)/;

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
  RequestTimeTooSkewed: "correct this machine's clock",
  SignatureDoesNotMatch: "the secret key is wrong",
};

/**
 * A function that returns credentials, such as an AWS SDK credential provider. It is called again
 * five minutes before `expiration` and after any failed request.
 */
export type ArchiveCredentials = () => Promise<ProvidedCredentials>;

export interface ProvidedCredentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  readonly expiration?: Date;
}

export interface S3StoreOptions {
  readonly bucket: string;
  /** Prefix of all keys. Ends with a slash unless it is empty. */
  readonly prefix: string;
  readonly region: string;
  /** A custom endpoint, or null to use Amazon's endpoint for the region. */
  readonly endpoint: string | null;
}

/**
 * Parses `s3://BUCKET/PREFIX?region=…&endpoint=…`.
 * @throws BalsaError INVALID_ARGUMENT, without secrets
 */
export function parseS3Url(text: string): S3StoreOptions {
  if (!URL.canParse(text)) throw invalid("it is not a URL");
  const url = new URL(text);
  const endpoint = url.searchParams.get("endpoint");
  const hasSecret = (one: URL) => one.username !== "" || one.password !== "";
  if (endpoint !== null && !/^https?:\/\//.test(endpoint)) {
    throw invalid("the endpoint must begin with https:// or http://");
  }
  if (endpoint !== null && !URL.canParse(endpoint)) throw invalid("the endpoint is not a URL");
  if (hasSecret(url) || (endpoint !== null && hasSecret(new URL(endpoint)))) {
    throw invalid(
      "a URL must not contain credentials, because other users of the machine can see it",
    );
  }
  const unknown = [...url.searchParams.keys()].find((name) => !/^(region|endpoint)$/.test(name));
  if (unknown !== undefined) throw invalid(`it has an unknown parameter ${unknown}`);
  if (url.hostname === "") throw invalid("the bucket is missing");
  const path = decodeURIComponent(url.pathname).replace(/^\/+|\/+$/g, "");
  const region = url.searchParams.get("region") ?? process.env["AWS_REGION"] ?? "us-east-1";
  const prefix = path === "" ? "" : `${path}/`;
  return { bucket: url.hostname, prefix, region, endpoint: endpoint?.replace(/\/+$/, "") ?? null };
}

function invalid(why: string): BalsaError {
  const example = "s3://BUCKET/PREFIX?region=eu-central-1";
  return new BalsaError("INVALID_ARGUMENT", `the archive must be given as ${example}: ${why}`);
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

  /** @param credentials defaults to the SDK's provider chain */
  constructor(options: S3StoreOptions, credentials?: ArchiveCredentials) {
    this.#options = options;
    this.#credentials = credentials;
    this.name = `s3://${options.bucket}/${options.prefix}`.replace(/\/$/, "");
    const { bucket, region, endpoint } = options;
    this.#agents = createAgents(endpoint ?? `https://${bucket}.s3.${region}.amazonaws.com`);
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
      try {
        await client.send(command, options);
      } catch (error) {
        if (error instanceof sdk.NoSuchKey) return null;
        throw error;
      }
      return bytes;
    });
    if (content === null) throw new ObjectMissing(key);
    return Buffer.from(content.buffer, content.byteOffset, content.length);
  }

  async remove(key: string): Promise<void> {
    const input = this.#objectOf(key);
    await this.#request((sdk, client, options) =>
      client.send(new sdk.DeleteObjectCommand(input), options),
    );
  }

  /**
   * Does nothing: there are no multipart uploads, so an interrupted request leaves nothing behind.
   */
  async removeLeftovers(): Promise<void> {}

  async *list(prefix: string, after = ""): AsyncGenerator<StoredObject> {
    const root = this.#options.prefix;
    const from = after === "" ? {} : { StartAfter: root + after };
    const objects: StoredObject[] = [];
    for await (const page of this.#pages({ Prefix: root + prefix, ...from })) {
      for (const { Key = "", Size = 0, ETag = "" } of page.Contents ?? []) {
        const key = Key.slice(root.length);
        // Some stores ignore StartAfter.
        if (key > after) objects.push({ key, bytes: Size, version: ETag.replaceAll('"', "") });
      }
    }
    // Some stores, such as S3's directory buckets, list keys in any order, even across pages.
    yield* objects.sort((one, other) => (one.key < other.key ? -1 : 1));
  }

  async folders(): Promise<string[]> {
    const { prefix } = this.#options;
    const names: string[] = [];
    for await (const page of this.#pages({ Prefix: prefix, Delimiter: "/" })) {
      for (const { Prefix = "" } of page.CommonPrefixes ?? [])
        names.push(Prefix.slice(prefix.length, -1));
    }
    return names.sort();
  }

  async *#pages(query: Partial<Sdk.ListObjectsV2Request>): AsyncGenerator<Sdk.ListObjectsV2Output> {
    for (let token: string | undefined; ; ) {
      const input = { ...query, Bucket: this.#options.bucket, ContinuationToken: token };
      const page = await this.#request((sdk, client, options) =>
        client.send(new sdk.ListObjectsV2Command(input), options),
      );
      const next = page.NextContinuationToken;
      if (page.IsTruncated === true && (!next || next === token)) {
        throw new Error(
          `${this.name} returned an incomplete listing: the store must support ListObjectsV2`,
        );
      }
      yield page;
      if (page.IsTruncated !== true) return;
      token = next;
    }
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
      // A client caches its credentials. Discard it so that rotated keys take effect without a
      // restart.
      if (this.#client === client) this.#client = null;
      // Callers use the S3 error code to recognize an object in cold storage.
      throw Object.assign(new Error(this.#explain(error, agents)), {
        code: (error as SdkError).name,
      });
    } finally {
      clearTimeout(timer);
    }
  }

  #connect(sdk: typeof Sdk, { httpAgent, httpsAgent }: S3Agents): Sdk.S3Client {
    const { region, endpoint } = this.#options;
    const provider = this.#credentials;
    const config = {
      region,
      ...(endpoint === null ? {} : { endpoint, forcePathStyle: true }),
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
        : status >= 500 || status === 429
          ? "the store is overloaded or failing; try again later"
          : (ADVICE[name] ?? "check the URL and the store's log");
    return `${store} rejected the request: ${reason}; ${advice}`;
  }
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
