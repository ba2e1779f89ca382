/** Parses the URL of an archive in a bucket. */

import { BalsaError } from "../model/errors.ts";

/** Alibaba's OSS, Tencent's COS and Huawei's OBS reject the path style. */
const VIRTUAL_HOSTED_ONLY = /\.(aliyuncs|myqcloud|myhuaweicloud)\.com$/;

export interface S3StoreOptions {
  readonly bucket: string;
  /** Prefix of all keys. Ends with a slash unless it is empty. */
  readonly prefix: string;
  readonly region: string;
  /** A custom endpoint, or null to use Amazon's endpoint for the region. */
  readonly endpoint: string | null;
  /** Whether requests name the bucket in their host or in their path. */
  readonly addressing: "virtual" | "path";
}

/**
 * Parses `s3://BUCKET/PREFIX?region=…&endpoint=…&addressing=…`.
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
  const names = [...url.searchParams.keys()];
  const unknown = names.find((name) => !/^(region|endpoint|addressing)$/.test(name));
  if (unknown !== undefined) throw invalid(`it has an unknown parameter ${unknown}`);
  const bucket = url.hostname;
  if (bucket === "") throw invalid("the bucket is missing");
  const addressing = url.searchParams.get("addressing") ?? usualAddressing(bucket, endpoint);
  if (addressing !== "virtual" && addressing !== "path")
    throw invalid("addressing must be virtual or path");
  const path = decodeURIComponent(url.pathname).replace(/^\/+|\/+$/g, "");
  const region = url.searchParams.get("region") ?? process.env["AWS_REGION"] ?? "us-east-1";
  const prefix = path === "" ? "" : `${path}/`;
  return { bucket, prefix, region, endpoint: endpoint?.replace(/\/+$/, "") ?? null, addressing };
}

/** A self-hosted store seldom has the DNS records and the certificate for a host per bucket. */
function usualAddressing(bucket: string, endpoint: string | null): S3StoreOptions["addressing"] {
  if (endpoint === null || isDirectoryBucket(bucket)) return "virtual";
  return VIRTUAL_HOSTED_ONLY.test(new URL(endpoint).hostname) ? "virtual" : "path";
}

/** Amazon's directory buckets list their keys in any order, and cannot start after a key. */
export function isDirectoryBucket(bucket: string): boolean {
  return bucket.endsWith("--x-s3");
}

/** Returns the address to which requests are sent, which decides whether they use a proxy. */
export function originOf({ bucket, region, endpoint, addressing }: S3StoreOptions): string {
  const url = new URL(endpoint ?? `https://s3.${region}.amazonaws.com`);
  // The assignment has no effect on an IP address, for which the SDK uses the path style too.
  if (addressing === "virtual") url.hostname = `${bucket}.${url.hostname}`;
  return url.origin;
}

function invalid(why: string): BalsaError {
  const example = "s3://BUCKET/PREFIX?region=eu-central-1";
  return new BalsaError("INVALID_ARGUMENT", `the archive must be given as ${example}: ${why}`);
}
