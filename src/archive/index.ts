/** The public interface for apps that read a continuous backup: the import "balsa/archive". */

export { type OpenArchiveOptions, openArchive, type PastDatabase } from "./open-archive.ts";
export type { ArchiveCredentials, ProvidedCredentials } from "./s3-store.ts";
