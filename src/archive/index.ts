/** The "balsa/archive" entry point, for applications that read a continuous backup. */

export { type OpenArchiveOptions, openArchive, type PastDatabase } from "./open-archive.ts";
export type { ArchiveCredentials, ProvidedCredentials } from "./s3-store.ts";
